package bundle_test

import (
	"fmt"
	"log"
	"maps"
	"slices"
	"testing/fstest"

	"github.com/strakeproject/strake/unit/bundle"
)

func ExampleReadFolder() {
	dir := fstest.MapFS{ // or os.DirFS("shop")
		"web.container": {Data: []byte("[Container]\nImage=nginx\nVolume=pages.volume:/www\nEnvironmentFile=web.env\n")},
		"pages.volume":  {Data: []byte("[Volume]\n")},
		"web.env":       {Data: []byte("COLOR=blue\n")},
	}
	units, skipped, err := bundle.ReadFolder(dir)
	if err != nil || skipped != nil {
		log.Fatal(err, skipped)
	}
	for _, u := range units {
		_, files := u.File.SplitFiles()
		fmt.Println(u.Name, "contains", slices.Sorted(maps.Keys(files)))
	}
	// Output: web.container contains [pages.volume web.env]
}
