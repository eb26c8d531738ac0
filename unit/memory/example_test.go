package memory_test

import (
	"context"
	"fmt"
	"log"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/memory"
)

// Run a container, and let it fail. In a node, the agent calls Load and Start.
func Example() {
	ctx := context.Background()
	file, err := unit.Parse([]byte("[Container]\nImage=example.com/web:2\n"))
	if err != nil {
		log.Fatal(err)
	}
	runner := memory.New()
	if err := runner.Load(ctx, unit.Unit{Name: "web.container", File: file}); err != nil {
		log.Fatal(err)
	}
	if err := runner.Start(ctx, "web.container"); err != nil {
		log.Fatal(err)
	}
	fmt.Println(runner.Running())

	runner.FailIf(func(u unit.Unit) bool { return u.File.Value("Container", "Image") == "example.com/web:2" })
	fmt.Println(runner.Running())
	// Output:
	// [web.container]
	// []
}
