package unit

import (
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit/internal/podman"
)

// Network is the place of a container or pod on a network that spans the machines.
type Network struct {
	// Name is the name of the network in Podman, and Source its name in the file.
	Name, Source string
	// Overlay is true for Driver=overlay, and false for the Podman network "flannel".
	Overlay bool
	// Names are the names by which the other containers of the network find the unit, in lower case.
	Names []string
	// Exposed are the Names that Podman also gives to all other such networks on the same machine.
	Exposed []string
}

// Domain returns the search domain of the network, below the domain of a cluster. It has "--" for each "_".
func (n Network) Domain(cluster string) string {
	return podman.NetworkLabel(n.Name) + ".net." + cluster
}

// networksOf returns Profile.Networks.
func networksOf(b podman.Bundle) (all []Network) {
	main := b.Parts[0]
	for _, a := range b.Attachments(main) {
		if a.Reach != podman.Local && podman.IsDomain(a.Name) && podman.Section(main.Name) != "Kube" {
			n := Network{Name: a.Name, Source: a.Ref, Overlay: a.Reach == podman.Overlay}
			n.Names, n.Exposed = main.Names(a)
			all = append(all, n)
		}
	}
	return all
}

// overlayLevel is the cluster level that Driver=overlay needs. An older machine would pass it to Podman,
// and tie the containers.
const overlayLevel = 3

// checkNetworkLevel is the part of CheckLevel for the .network files in a unit.
func checkNetworkLevel(f *File, level int) error {
	if level >= overlayLevel {
		return nil
	}
	main, files := f.SplitFiles()
	drivers := main.Values("Network", "Driver")
	for name, text := range files {
		if owner, _, _ := strings.Cut(name, ".d/"); strings.HasSuffix("."+owner, ".network") {
			network, _, _ := Read(".network", []byte(text)) // the Runner reports errors
			drivers = append(drivers, network.Values("Network", "Driver")...)
		}
	}
	if !slices.ContainsFunc(drivers, podman.IsOverlayDriver) {
		return nil
	}
	return &OptionError{Key: "Driver", Reason: fmt.Sprintf("Driver=overlay needs cluster level %d, and the cluster has %d: upgrade all machines first", overlayLevel, level)}
}
