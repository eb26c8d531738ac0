package appdir_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/schedule/deploy/appdir"
)

// Pass the Folder of the result to deploy.NewPlan.
func ExampleRead() {
	dir, err := os.MkdirTemp("", "shop")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	err = os.WriteFile(filepath.Join(dir, "web.service"), []byte("[Service]\nExecStart=/usr/bin/web\n"), 0o600)
	if err != nil {
		log.Fatal(err)
	}

	shop, err := appdir.Read(context.Background(), dir, appdir.Options{Name: "shop"})
	if err != nil {
		log.Fatal(err)
	}
	for _, u := range shop.Units {
		fmt.Println(shop.Name, u.Name, u.DesiredState)
	}
	// Output: shop web.service launched
}
