package podman

import (
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// A .network file with Driver=overlay spans the machines. Podman has no such driver, and a machine has
// only one subnet of the overlay. So the containers of all such files join one Podman network, and the
// file only decides which names they see: each network is a search domain in the DNS of the cluster.
//
// The search domain is necessary because Podman's DNS server, aardvark-dns, does not forward names in
// dns.podman, nor in older versions names without a dot. It also hides which container has asked.

// OverlayNetwork is the Podman network with the machine's subnet of the overlay.
const OverlayNetwork = "flannel"

// Reach tells which containers are on a network.
type Reach int

// The kinds of networks.
const (
	Local   Reach = iota // of one machine, or a mode such as host
	Flannel              // the overlay under its own name, as in examples/units/flannel.network
	Overlay              // Driver=overlay
)

// IsOverlayDriver reports whether a value of Driver= makes a network span the machines.
func IsOverlayDriver(value string) bool {
	return strings.EqualFold(strings.Trim(value, `"`), "overlay")
}

// reach returns the kind of a network from the results of Bundle.find.
func reach(p Part, name string) Reach {
	switch {
	case IsOverlayDriver(p.Get("Driver")):
		return Overlay
	case name == OverlayNetwork || slices.Contains(Words(p.Values("Service", "ExecStartPre")...), "podman-network"):
		return Flannel
	}
	return Local
}

// Attachment is one network of a container or pod.
type Attachment struct {
	Ref     string   // as in the file: "app.network"
	Options []string // as in the file: "alias=db"
	Name    string   // in Podman: "systemd-app"
	Reach   Reach

	file Part
}

// File returns the part that defines the network. Without one, the part has no options.
func (a Attachment) File() Part { return a.file }

// Attachments returns the networks of a part.
func (b Bundle) Attachments(p Part) (all []Attachment) {
	if !p.HasContainers() {
		return nil
	}
	for _, value := range p.All("Network", "--network", "--net") {
		refs, options, _ := strings.Cut(strings.Trim(value, `"`), ":")
		for _, ref := range commaFields(refs) {
			file, name := b.find(p.Expand(ref), ".network")
			all = append(all, Attachment{ref, commaFields(options), name, reach(file, name), file})
		}
	}
	return all
}

// HasOverlay reports whether one of the networks has Driver=overlay.
func HasOverlay(all []Attachment) bool {
	return slices.ContainsFunc(all, func(a Attachment) bool { return a.Reach == Overlay })
}

func commaFields(values ...string) (fields []string) {
	for _, value := range values {
		fields = append(fields, strings.FieldsFunc(strings.Trim(value, `"`), func(r rune) bool { return r == ',' })...)
	}
	return fields
}

// Names returns the names of a container or pod on one of its networks, in lower case. The exposed
// names are those that Podman also gives to the containers of other networks on the same machine.
func (p Part) Names(a Attachment) (names, exposed []string) {
	valid := func(texts []string) (names []string) {
		for _, text := range texts {
			if name := strings.ToLower(p.Expand(text)); IsDomain(name) && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
		return names
	}
	own := append([]string{p.name()}, p.All("HostName", "--hostname", "-h")...)
	if names = valid(slices.Concat(own, p.aliases(a))); a.Reach != Overlay {
		return names, names
	}
	return names, valid(own)
}

// ContainerName returns the name with which Podman creates a container.
func (p Part) ContainerName() string { return p.Expand(p.name()) }

// name returns the name of a container or pod, with its specifiers.
func (p Part) name() string {
	for _, name := range slices.Backward(p.All(Section(p.Name)+"Name", "--name")) {
		return strings.Trim(name, `"`)
	}
	switch {
	case Section(p.Name) != "Container":
		return "systemd-" + p.stem()
	case strings.Contains(p.Name, "@"):
		return "systemd-%p_%i"
	}
	return "systemd-%N"
}

func (p Part) aliases(a Attachment) []string {
	all := commaFields(p.All("NetworkAlias", "--network-alias")...)
	for _, option := range a.Options {
		if alias, ok := strings.CutPrefix(option, "alias="); ok {
			all = append(all, alias)
		}
	}
	return all
}

var domain = lazy.Regexp(`^\w[\w-]{0,62}(\.\w[\w-]{0,62})*$`)

// IsDomain reports whether a text can be a part of a DNS name. Such a text needs no quotes in any syntax.
func IsDomain(text string) bool { return len(text) <= 100 && domain().MatchString(text) }

var hostName = lazy.Regexp(`^[[:alnum:]]([[:alnum:]-]{0,61}[[:alnum:]])?(\.[[:alnum:]]([[:alnum:]-]{0,61}[[:alnum:]])?)*$`)

// IsSearchDomain reports whether Podman accepts a text for --dns-search.
func IsSearchDomain(text string) bool { return len(text) <= 100 && hostName().MatchString(text) }

// NetworkLabel returns the name of a network as a part of a search domain, which must have no underscore.
func NetworkLabel(name string) string { return strings.ReplaceAll(strings.ToLower(name), "_", "--") }

// OnOverlay returns the options of a part as Podman must get them. The callback returns the search domain
// of a network. Podman drops its default search domains if there are others, so the caller passes them.
func (b Bundle) OnOverlay(p Part, searchDomain func(network string) string, defaults []string) []Option {
	section, all := Section(p.Name), b.Attachments(p)
	if section == "Network" && IsOverlayDriver(p.Get("Driver")) {
		// The service stays that of a local network, so that a rollout can go back to the old file.
		return without(p, []string{"Driver"})
	}
	var first, last []string
	for _, a := range all {
		switch {
		case a.Reach == Overlay:
			first = append(first, searchDomain(a.Name))
		case a.Reach == Flannel && IsSearchDomain(NetworkLabel(a.Name)): // a name that Podman knows keeps its answer
			last = append(last, searchDomain(a.Name))
		}
	}
	own := p.All("DNSSearch", "--dns-search")
	if first == nil && (last == nil || section == "Kube" || p.Get("Pod") != "" || p.All("DNS", "--dns") != nil || slices.Contains(own, ".")) {
		return p.Options
	}
	options := slices.Clone(p.Options)
	if first != nil {
		options = without(p, []string{"Network", "NetworkAlias"}, "--network", "--net", "--network-alias")
		for _, value := range p.podmanNetworks(all) {
			options = append(options, Option{section, "Network", value})
		}
	}
	if own != nil {
		defaults = nil
	}
	for _, domain := range slices.Concat(first, defaults, last) {
		options = append(options, Option{section, "PodmanArgs", "--dns-search=" + domain})
	}
	return options
}

// podmanNetworks returns the values of Network= for a part with Driver=overlay. Podman must not know
// the aliases on such a network, because it would give them to the containers of the others.
func (p Part) podmanNetworks(all []Attachment) (values []string) {
	join := func(ref string, options []string) string {
		return strings.TrimSuffix(ref+":"+strings.Join(options, ","), ":")
	}
	var shared []string
	for _, a := range all {
		options := slices.DeleteFunc(slices.Clone(a.Options), func(o string) bool { return strings.HasPrefix(o, "alias=") })
		if a.Reach == Overlay {
			shared = append(shared, options...)
			continue
		}
		for _, alias := range p.aliases(a) {
			options = append(options, "alias="+alias)
		}
		values = append(values, join(a.Ref, options))
	}
	if !slices.ContainsFunc(all, func(a Attachment) bool { return a.Reach == Flannel }) {
		values = append(values, join(OverlayNetwork, shared))
	}
	return values
}

// without returns the options of a part without some keys of Podman's section, and some flags in PodmanArgs=.
func without(p Part, keys []string, flags ...string) (options []Option) {
	for _, o := range p.Options {
		found, rest := CutFlags(o.Text(), flags...)
		switch {
		case o.Section != Section(p.Name):
		case slices.Contains(keys, o.Name), o.Name == "PodmanArgs" && found != nil && rest == nil:
			continue
		case o.Name == "PodmanArgs" && found != nil:
			o.Value = Quote(rest...)
		}
		options = append(options, o)
	}
	return options
}

// Problem is a setting that does not work with Driver=overlay.
type Problem struct {
	Part string // name of the file
	// Key and Value find the line. Without such a key, the value is in PodmanArgs=.
	Key, Value string
	Text       string
	IsError    bool // otherwise the unit works without the setting
	// IsImplied is true if the Value is a name that Compose gives to each service, unasked.
	IsImplied bool
}

// OverlayProblems checks the containers on networks with Driver=overlay, and these networks.
func (b Bundle) OverlayProblems() (all []Problem) {
	add := func(p Part, key, value string, isError bool, format string, args ...any) {
		isImplied := key == "NetworkAlias" && b.isImpliedAlias(p, value)
		if problem := (Problem{p.Name, key, value, fmt.Sprintf(format, args...), isError, isImplied}); !slices.Contains(all, problem) {
			all = append(all, problem)
		}
	}
	refuse := func(p Part, key, value, reason string) {
		add(p, key, value, true, "%s=%s does not work with Driver=overlay: %s", key, value, reason)
	}
	const (
		ownSubnet = "each machine has its own subnet, so use the name of the container"
		ownServer = "the names of containers come from the DNS server of the machine"
		open      = "its containers can reach all addresses"
	)
	for _, p := range b.Parts {
		networks := b.Attachments(p)
		for _, a := range networks {
			switch {
			case !HasOverlay(networks):
				continue
			case slices.Contains([]string{"host", "none", "container", "ns", "slirp4netns", "pasta"}, a.Name) || Section(a.Ref) == "Container":
				refuse(p, "Network", a.Ref, "Podman allows no second network beside it")
				continue
			case a.Reach != Overlay:
				continue
			case Section(p.Name) == "Kube":
				refuse(p, "Network", a.Ref, "a .kube file cannot use it, so write a .pod file")
			case p.Get("Pod") != "":
				refuse(p, "Network", a.Ref, "set the network in "+p.Get("Pod"))
			case !IsSearchDomain(NetworkLabel(a.Name)):
				add(a.file, "NetworkName", "", true, "with Driver=overlay, the name %q must be valid in DNS: set NetworkName= to at most 63 letters and digits, with - and _ only between them", a.Name)
			}
			for _, option := range a.Options {
				if strings.HasPrefix(option, "ip=") || strings.HasPrefix(option, "ip6=") {
					refuse(p, "Network", a.Ref+":"+strings.Join(a.Options, ","), ownSubnet)
				}
			}
			for _, s := range [][3]string{{"IP", "--ip", ownSubnet}, {"IP6", "--ip6", ownSubnet}, {"DNS", "--dns", ownServer}} {
				for _, value := range p.All(s[0], s[1]) {
					refuse(p, s[0], value, s[2])
				}
			}
			if slices.Contains(p.All("DNSSearch", "--dns-search"), ".") {
				refuse(p, "DNSSearch", ".", "the names of containers need a search domain")
			}
			for i, text := range append([]string{p.name()}, p.aliases(a)...) {
				key := "NetworkAlias"
				if i == 0 {
					key = Section(p.Name) + "Name"
				}
				switch name := p.Expand(text); {
				case strings.Contains(p.Name, "@.") && name != text: // it depends on the instance
				case !IsDomain(name):
					add(p, key, text, false, "other machines cannot look up %q, because it is not a fixed name of letters, digits, - and _", name)
				case strings.Contains(name, "."):
					add(p, key, text, false, "some containers cannot look up %s, because they ask the public DNS for a name with a dot", name)
				}
			}
			n := a.file
			if IsTrue(n.Get("Internal")) || slices.Contains(Words(n.All("PodmanArgs")...), "--internal") {
				add(n, "Internal", "", true, "an internal network does not work with Driver=overlay: %s", open)
			}
			for _, value := range n.All("DNS", "--dns") {
				refuse(n, "DNS", value, ownServer)
			}
			for _, value := range n.All("Options", "--opt", "-o") {
				if strings.Contains(value, "isolate") && !strings.Contains(value, "isolate=false") {
					refuse(n, "Options", value, open)
				}
			}
			for _, key := range []string{"Subnet", "Gateway", "IPRange", "IPAMDriver", "IPv6", "InterfaceName", "DisableDNS", "Options", "PodmanArgs"} {
				if n.Get(key) != "" {
					add(n, key, "", false, "%s= has no effect with Driver=overlay: the containers use the overlay's subnet of their machine", key)
				}
			}
		}
	}
	return all
}
