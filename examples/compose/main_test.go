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
	// Label=com.docker.compose.project=shop
	// Label=com.docker.compose.service=web
	// Label=com.docker.compose.container-number=1
	// Label=com.docker.compose.oneoff=False
	// Label=strake.expects-lasting-volumes=true
	// Network=host
	//
	// [Install]
	// WantedBy=multi-user.target
	//
	// [X-Compose]
	// MayEnd=yes
	// Project=shop
	// Service=web
}
