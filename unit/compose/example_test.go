package compose_test

import (
	"context"
	"fmt"
	"log"

	"github.com/strakeproject/strake/unit/bundle"
	"github.com/strakeproject/strake/unit/compose"
)

func Example() {
	project, err := compose.Load(context.Background(), "testdata/shop", compose.Options{})
	if err != nil {
		log.Fatal(err)
	}
	units, skipped, err := bundle.ReadFolder(project.FS())
	if err != nil || skipped != nil {
		log.Fatal(err, skipped)
	}
	for _, u := range units {
		fmt.Println(u.Name, u.File.Value("Container", "Image"))
	}
	// Output:
	// shop-db.container docker.io/library/postgres:latest
	// shop-web.container docker.io/library/nginx:latest
}
