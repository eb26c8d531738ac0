// Package bundle turns a folder into units, as systemd and Podman would read it. It needs neither of them.
//
//	units, skipped, err := bundle.ReadFolder(dir) // an fs.FS, such as os.DirFS("shop")
//	for _, u := range units {
//		_, files := u.File.SplitFiles()
//		fmt.Println(u.Name, "contains", slices.Sorted(maps.Keys(files))) // web.container contains [pages.volume web.env]
//	}
//
// A bundle is one unit file that contains its drop-ins and all that it refers to, such as a .volume file or a mounted
// folder. So the unit can run on any machine. Package unit/quadlet runs bundles.
package bundle
