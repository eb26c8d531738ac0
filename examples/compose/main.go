// Command compose prints the Quadlet files for the Compose project in the current folder. To run the project,
// see ../deploy.
package main

import (
	"context"
	"fmt"
	"log"

	"github.com/strakeproject/strake/unit/compose"
)

func main() {
	project, err := compose.Load(context.Background(), ".", compose.Options{})
	if err != nil {
		log.Fatal(err)
	}
	for _, warning := range project.Warnings {
		log.Print(warning)
	}
	fmt.Print(project.Quadlets())
}
