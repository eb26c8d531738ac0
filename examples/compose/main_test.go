package main

import (
	"log"
	"os"
)

func Example() {
	if err := os.Chdir("testdata/shop"); err != nil {
		log.Fatal(err)
	}
	defer os.Chdir("../..") //nolint:errcheck // no other test needs the folder
	main()
	// Output:
	// # FileName=shop-web
	// [Unit]
	// Description=Service web of the project shop
	//
	// [Container]
	// ContainerName=shop-web-1
	// Image=docker.io/library/nginx:latest
	// Label=strake.expects-lasting-volumes=true
	// Network=host
	//
	// [Install]
	// WantedBy=multi-user.target
}
