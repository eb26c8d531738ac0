//go:build linux

package machines_test

import (
	"slices"
	"testing"

	"github.com/strakeproject/strake/internal/lab/netlab"
)

func TestThePageAboutDataWorksAsShown(t *testing.T) {
	t.Parallel()
	var n newcomer
	r := bootRented(t, patient, slices.Repeat([]netlab.Access{netlab.Public}, 4), n.equip(t, "m4"))
	n.begin(r.site, r.outside, "198.51.100.1", "203.0.113.1")
	n.follow("tutorial.md", nil)

	placeShop := func() { n.placeShop("m1", "m2") }
	n.follow("data.md", map[string]func(){
		"See where the data is": func() {
			placeShop()
			run(t, r.machines[0], "strake backup --now") // the page shows a tested backup, also if the shop has moved
		},
		"Move data":         placeShop, // the restore has replaced the copy
		"Export and import": placeShop, // the drain has chosen the machine
	})
}
