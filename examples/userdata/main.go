// Command userdata generates the cloud-config of a web server, and checks it. With files as arguments, it checks those.
package main

import (
	"fmt"
	"log"
	"os"

	"github.com/strakeproject/strake/cloudconfig"
)

func generate(name string) ([]byte, error) {
	return cloudconfig.Marshal(&cloudconfig.Config{
		Hostname:   name,
		WriteFiles: []cloudconfig.File{{Path: "/srv/www/index.html", Mode: 0o644, Content: "This is " + name + ".\n"}},
		CoreOS: cloudconfig.CoreOS{
			Units: []cloudconfig.Unit{{Name: "nginx.service", Enable: true, Command: "start"}},
		},
	})
}

// check prints all findings, and reports whether there is none.
func check(name string, text []byte) bool {
	report := cloudconfig.Validate(text)
	for _, e := range report {
		fmt.Printf("%s:%d: %s: %s\n", name, e.Line, e.Severity, e.Message)
		if e.Hint != "" {
			fmt.Println("  " + e.Hint)
		}
	}
	return len(report) == 0
}

func main() {
	isClean := true
	for _, name := range os.Args[1:] {
		text, err := os.ReadFile(name)
		if err != nil {
			log.Fatal(err)
		}
		isClean = check(name, text) && isClean
	}
	if len(os.Args) == 1 {
		text, err := generate("web1")
		if err != nil {
			log.Fatal(err)
		}
		fmt.Print(string(text))
		isClean = check("web1", text)
	}
	if !isClean {
		os.Exit(1)
	}
}
