package migrate_test

import (
	"context"
	"fmt"
	"log"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client/migrate"
	"github.com/strakeproject/strake/kv/memory"
)

// Copy one store into another. The second copy finds nothing to do.
func Example() {
	from := memory.New()
	defer func() { _ = from.Close() }()
	to := memory.New()
	defer func() { _ = to.Close() }()
	ctx := context.Background()
	if _, err := from.Set(ctx, "/services/web", "10.0.0.1", kv.SetOptions{}); err != nil {
		log.Fatal(err)
	}

	for range 2 {
		report, err := migrate.Copy(ctx, from, to, migrate.Config{})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(report.Files, "written,", report.Dirs, "directories,", report.Same, "there already")
	}
	// Output:
	// 1 written, 1 directories, 0 there already
	// 0 written, 0 directories, 2 there already
}
