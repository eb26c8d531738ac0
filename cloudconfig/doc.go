// Package cloudconfig reads the configuration that a machine gets at boot, and applies it.
// The configuration is a cloud-config: a YAML document with users, SSH keys, files, systemd
// units and options of etcd, fleet, flannel and locksmith.
//
//	config, err := cloudconfig.Parse(text) // "#cloud-config\nhostname: node1\n"
//	if err != nil {
//		log.Print(err) // config still contains the valid values
//	}
//	root, err := os.OpenRoot(dir) // the root directory of an image
//	if err != nil {
//		log.Fatal(err)
//	}
//	plan, err := cloudconfig.NewPlan(config, root.FS(), cloudconfig.Options{Image: true})
//	if err != nil {
//		log.Fatal(err)
//	}
//	fmt.Print(plan) // the steps, with a diff for each file
//	err = cloudconfig.Apply(ctx, plan, cloudconfig.Machine{Root: dir})
//
// Other functions:
//
//   - [Validate] checks user-data and returns a [Report] with line numbers and hints.
//   - [Read] is Parse for any user-data: scripts, gzip, base64 and MIME multipart. It also
//     replaces variables such as $private_ipv4 with addresses.
//   - [Marshal] writes a Config as a cloud-config.
//   - [Merge] merges several Configs, for example those of user-data and meta-data.
//
// Only [Apply] changes the machine. The other functions read only the files in the fs.FS that the
// caller provides.
//
// A mistake does not stop the rest: [Parse] and [Read] omit an invalid value, and Apply continues
// after a failed step. So users can log in even if a unit contains a mistake.
//
// A machine can apply its configuration at every boot, because a [Plan] contains only the differences.
// Apply removes no file, unit or user unless you set Options.Prune.
//
// docs/cloud-config.md lists the keys. For the running machine, Apply needs a service manager from
// package cloudconfig/systemd. Package cloudconfig/boot also fetches the user-data from the platform.
//
// # Stability
//
// This package is stable: later versions only add to its API. The README lists the other stable packages.
package cloudconfig
