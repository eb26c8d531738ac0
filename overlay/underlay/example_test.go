//go:build linux

package underlay_test

import (
	"errors"
	"fmt"
	"log"

	"github.com/strakeproject/strake/overlay/underlay"
)

// Prefer the private interface of a host, and otherwise take that of the default route.
func ExampleFind() {
	found, err := underlay.Find(underlay.Options{Names: []string{"eth1"}})
	if errors.Is(err, underlay.ErrNoMatch) {
		found, err = underlay.Find(underlay.Options{})
	}
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(found.Name, found.Addr, found.MTU)
}
