package record_test

import (
	"fmt"
	"log"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// A program usually gets units and states from package api or registry.
func ExampleJudge() {
	file, err := unit.Parse([]byte("[Service]\nExecStart=/usr/bin/web\n"))
	if err != nil {
		log.Fatal(err)
	}
	web, err := record.Unit{Name: "web.service", DesiredState: record.Launched, Machine: "m1"}.WithFile(file)
	if err != nil {
		log.Fatal(err)
	}
	state := record.UnitState{
		Unit:    web.Name,
		Machine: web.Machine,
		State:   unit.State{Hash: web.Hash, Load: "loaded", Active: "failed", Result: "exit-code"},
	}
	verdict := record.Judge(web, state, "")
	fmt.Println(verdict.OK, verdict.Kind)
	fmt.Println(web.Name, verdict.On(verdict.Machine))
	// Output:
	// false failing
	// web.service has failed (exit-code) on m1
}

func ExampleApplicationOf() {
	stored := map[string]record.ApplicationName{"web@.service": "shop", "web@2.service": "wiki"}
	own := func(name string) record.ApplicationName { return stored[name] }
	fmt.Println(record.ApplicationOf("web@1.service", own))
	fmt.Println(record.ApplicationOf("web@2.service", own))
	// Output:
	// shop
	// wiki
}
