package quadlet

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/net/netns"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

func checkOverlay(o *podmanhost.Overlay) error {
	if o != nil && (!podman.IsDomain(strings.TrimSuffix(o.Domain, ".")) || o.Range == nil || o.Define == nil) {
		return fmt.Errorf("quadlet config: Overlay needs Range, Define and a valid Domain, and has the domain %q", o.Domain)
	}
	return nil
}

// joinOverlay returns the parts of a unit as Podman must get them. It reports whether other machines
// need the address of the unit.
func (r *Runner) joinOverlay(b podman.Bundle) (parts []podman.Part, hasNames bool, err error) {
	for _, p := range b.OverlayProblems() {
		if p.IsError {
			return nil, false, errors.New(p.Part + ": " + p.Text)
		}
	}
	o := r.cfg.Overlay
	if slices.ContainsFunc(b.Parts, func(p podman.Part) bool { return podman.HasOverlay(b.Attachments(p)) }) {
		if o == nil {
			return nil, false, errors.New("a network with Driver=overlay needs strake with its overlay network and its DNS server")
		}
		if err := o.Define(podman.OverlayNetwork); err != nil {
			return nil, false, fmt.Errorf("network with Driver=overlay: %w", err)
		}
	}
	if o == nil {
		return b.Parts, false, nil
	}
	domain := func(network string) string {
		return unit.Network{Name: network}.Domain(strings.TrimSuffix(o.Domain, "."))
	}
	defaults := searchDomains()
	for _, p := range b.Parts {
		p.Options = b.OnOverlay(p, domain, defaults)
		parts = append(parts, p)
	}
	isSpanning := func(a podman.Attachment) bool { return a.Reach != podman.Local }
	return parts, podman.Section(b.Parts[0].Name) != "Kube" && slices.ContainsFunc(b.Attachments(b.Parts[0]), isSpanning), nil
}

// searchDomains returns the search domains that Podman gives to a container by default.
func searchDomains() []string {
	text, _ := os.ReadFile("/etc/resolv.conf") // without the file, the host has none
	var host []string
	for line := range strings.Lines(string(text)) {
		if words := strings.Fields(line); len(words) > 0 && words[0] == "search" {
			host = slices.DeleteFunc(words[1:], func(w string) bool { return !podman.IsSearchDomain(strings.TrimSuffix(w, ".")) })
		}
	}
	return append([]string{"dns.podman"}, host...)
}

// addAddress completes the state of a unit, given the state of its main service. The caller must hold r.mu.
func (r *Runner) addAddress(s *unit.State, q *quadlet, main unit.State) {
	if !q.HasNames || r.cfg.Overlay == nil || main.MainPID == 0 || main.IsDown() || main.Active == "deactivating" {
		return
	}
	if q.addressOf != main.MainPID {
		addr, err := addressBelow(r.cfg.Overlay, main.MainPID)
		if err != nil {
			if main.IsActive() && s.Warning == "" { // before that, the container may not exist yet
				s.WarningCode = code.UnitNoNames
				s.Warning = "other machines cannot look up its names: " + err.Error()
			}
			return
		}
		q.address, q.addressOf = addr, main.MainPID
	}
	s.Address = q.address
}

// addressBelow returns the address of the container that a conmon process watches.
func addressBelow(o *podmanhost.Overlay, conmon int) (netip.Addr, error) {
	all, err := o.Range()
	if err != nil {
		return netip.Addr{}, err
	}
	namespace, err := netns.Below(conmon)
	if err != nil {
		return netip.Addr{}, err
	}
	for _, addr := range namespace.Addresses() {
		if all.Contains(addr) {
			return addr, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("the container has no address in %s", all)
}
