//go:build linux

package machines_test

import (
	"slices"
	"testing"

	"github.com/strakeproject/strake/internal/lab/netlab"
)

// The page goes on with the cluster of the tutorial. Two of its sections need other clusters, and have their own tests.
func TestThePageAboutSitesWorksAsShown(t *testing.T) {
	t.Parallel()
	var n newcomer
	r := bootRented(t, patient, slices.Repeat([]netlab.Access{netlab.Public}, 4), n.equip(t, "m4"))
	n.begin(r.site, r.outside, "198.51.100.1", "203.0.113.1")
	n.follow("tutorial.md", nil)

	write(t, n.laptop, "/etc/hosts", "127.0.0.1 localhost\n203.0.113.1 "+shopName+" www."+shopName+"\n")
	write(t, r.machines[0], "/root/shop/compose.override.yaml", overrideOfPage(t, "sites.md"))
	elsewhere := slices.Concat(readPage(t, providerSection, n.inLab), readPage(t, "sites.md#a-floating-address", n.inLab))
	for _, step := range readPage(t, "sites.md", n.inLab) {
		if slices.ContainsFunc(elsewhere, func(other pageStep) bool { return other.place == step.place }) {
			continue
		}
		for _, m := range n.machinesOf(step.prompt) {
			n.perform(step, m)
		}
	}
}
