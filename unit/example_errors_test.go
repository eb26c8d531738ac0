package unit_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/memory"
)

func ExampleParseError() {
	_, _, err := unit.Read("web.service", []byte("[Service]\nExecStart=/bin/web\n[X-Fleet\n"))
	if e, ok := errors.AsType[*unit.ParseError](err); ok {
		fmt.Println("look at line", e.Line)
	}
	// Output: look at line 3
}

func ExampleOptionError() {
	f, _, err := unit.Read("web.service", []byte("[X-Fleet]\nPriority=high\n"))
	if err != nil {
		log.Fatal(err)
	}
	_, _, err = unit.ParseOptions("web.service", f)
	if e, ok := errors.AsType[*unit.OptionError](err); ok {
		fmt.Println(e.Key, "in line", e.Line)
	}
	// Output: Priority in line 2
}

func ExampleNameError() {
	if e, ok := errors.AsType[*unit.NameError](unit.CheckName("my web.service")); ok {
		fmt.Println("rename", e.Name)
	}
	// Output: rename my web.service
}

func ExampleRunError() {
	err := memory.New().Start(context.Background(), "web.service")
	if e, ok := errors.AsType[*unit.RunError](err); ok && errors.Is(e, unit.ErrNotLoaded) {
		fmt.Println("load", e.Unit, "first")
	}
	// Output: load web.service first
}
