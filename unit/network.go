package unit

import "github.com/strakeproject/strake/unit/internal/podman"

// Network is the place of a container or pod on a network that spans the machines.
type Network struct {
	// Name is the name of the network in Podman.
	Name string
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
			n := Network{Name: a.Name, Overlay: a.Reach == podman.Overlay}
			n.Names, n.Exposed = main.Names(a)
			all = append(all, n)
		}
	}
	return all
}
