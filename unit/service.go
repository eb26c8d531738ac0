package unit

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// Route is a way on which clients reach a unit: a value of Expose= or of Host=.
type Route struct {
	Frontend
	// Target is the TCP port of the unit on its machine. 0 means its first dynamic port.
	Target uint16
	Line   int // line number in the unit file; 0 if unknown
	// Redirect is another Host of the unit. If it is set, the proxy sends the clients there.
	Redirect string `json:",omitempty"`
	// Private makes Target a port at the private address of a container or pod, see [State].
	Private bool
	// Inner closes the Port to the Internet on each machine with a public address, see [Options.PrivatePorts].
	Inner bool `json:",omitempty"`
}

// Frontend is the side of a Route that clients use. It has a Host or a Port.
type Frontend struct {
	// Host is a DNS name for HTTPS, in lower case. Its first label may be "*", which stands for any one label.
	Host string `json:"host,omitempty"`
	// Path limits a Host to this path and those below it. It begins with a slash, and ends without one.
	Path string `json:"path,omitempty"`
	// Addr is a floating address. Without it, all machines have the Port.
	Addr netip.Addr `json:"address,omitzero"`
	Port uint16     `json:"port,omitempty"`
}

// String returns "https://shop.example.com/api", "192.0.2.10:80" or "*:80".
func (f Frontend) String() string {
	switch {
	case f.Host != "":
		return "https://" + f.Host + f.Path
	case f.Addr.IsValid():
		return netip.AddrPortFrom(f.Addr, f.Port).String()
	}
	return fmt.Sprint("*:", f.Port)
}

const (
	// MinLease is the shortest value of Options.AtMostOnce, and the meaning of AtMostOnce=yes.
	MinLease = 20 * time.Second
	// defaultDrainTimeout is the default of the option DrainTimeout.
	defaultDrainTimeout = 30 * time.Second
)

func (r *optionReader) expose(o *Options) {
	for _, v := range r.newFields("Expose") {
		route, err := parseExpose(v.text)
		route.Line = v.line
		if err == nil {
			err = r.addRoute(o, route)
		}
		if err != nil {
			r.fail(v, "%q %v", v.text, err)
		}
	}
}

func (r *optionReader) drainTimeout(o *Options) {
	d := r.duration("DrainTimeout")
	if o.Routes != nil {
		o.DrainTimeout = cmp.Or(d, defaultDrainTimeout)
	}
	for _, v := range r.newValues("DrainTimeout") {
		if d > 15*time.Minute { // a move gives up on a stop after 20
			r.fail(v, "%q is more than 15min", v.text)
		}
		if len(r.values([]string{"Expose", "Host"})) == 0 {
			r.warn(v.key, v.line, "DrainTimeout has no effect without Expose= or Host=")
		}
	}
}

// UpdateOrder is a value of the option UpdateOrder=.
type UpdateOrder string

// The orders of an update.
const (
	StartFirst UpdateOrder = "start-first" // also if both runs then write the same volume
	StopFirst  UpdateOrder = "stop-first"
)

func (r *optionReader) updateOrder(o *Options) {
	for _, v := range r.newValues("UpdateOrder") {
		o.UpdateOrder = UpdateOrder(v.text)
		switch {
		case o.UpdateOrder != StartFirst && o.UpdateOrder != StopFirst:
			r.fail(v, "%q is neither start-first nor stop-first", v.text)
		case len(r.values([]string{"Expose", "Host"})) == 0:
			r.warn(v.key, v.line, "UpdateOrder has no effect without Expose= or Host=")
		}
	}
}

// allowFrom reads AllowFrom=. It turns an error into the only warning with this key, and returns nil then.
func (r *optionReader) allowFrom() (all []netip.Prefix) {
	own, isOpen := optionReader{name: r.name, file: r.file}, false
	for _, v := range own.newFields("AllowFrom") {
		networks, err := parseSource(v.text)
		if err != nil {
			own.fail(v, "%q %v", v.text, err)
		}
		if len(r.values([]string{"Expose"})) == 0 {
			own.fail(v, "needs Expose=: it limits no other port")
		}
		if all = append(all, networks...); len(all) > len(networks) && (v.text == "all" || isOpen) {
			own.fail(v, "has all beside other entries, which would limit nothing")
		}
		isOpen = v.text == "all"
	}
	if own.err != nil {
		r.warn(own.err.Key, own.err.Line, own.err.Reason)
		return nil
	}
	if hosts := r.values([]string{"Host"}); all != nil && hosts != nil {
		r.warn("Host", hosts[0].line, "AllowFrom does not limit HTTPS: all clients can reach the names of Host=")
	}
	return all
}

// parseSource parses an address, a network, or "all".
func parseSource(text string) ([]netip.Prefix, error) {
	if text == "all" {
		return []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}, nil
	}
	if addr, err := netip.ParseAddr(text); err == nil {
		text = fmt.Sprint(addr, "/", addr.BitLen())
	}
	p, err := netip.ParsePrefix(text)
	switch {
	case err != nil || p.Addr().Is4In6():
		return nil, errors.New("is neither an address, a network such as 192.0.2.0/24 or 2001:db8::/32, nor all")
	case p != p.Masked():
		return nil, fmt.Errorf("is ambiguous: write %s for the address, or %s for the network", p.Addr(), p.Masked())
	}
	return []netip.Prefix{p}, nil
}

// RunsProcesses reports whether the unit is a service, or has containers.
func (n Name) RunsProcesses() bool {
	return slices.Contains([]string{".service", ".container", ".pod", ".kube"}, n.Suffix())
}

func (r *optionReader) atMostOnce(o *Options) {
	var last value
	for _, last = range r.newValues("AtMostOnce") {
		word := strings.ToLower(last.text)
		d, err := ParseDuration(last.text)
		switch {
		case slices.Contains(yesWords, word):
			o.AtMostOnce = MinLease
		case slices.Contains(noWords, word):
			o.AtMostOnce = 0
		case err != nil || d < MinLease || d > time.Hour:
			r.fail(last, "%q is neither yes, no, nor a time from 20s to 1h", last.text)
		default:
			o.AtMostOnce = d
		}
	}
	if o.AtMostOnce == 0 {
		return
	}
	if !r.name.RunsProcesses() {
		r.fail(last, "works only in a .service, .container, .pod or .kube file")
	}
	if why := r.escapesKill(); why != "" {
		r.warn(last.key, last.line, "AtMostOnce cannot kill all processes of this unit, so a slow stop may overlap with the next run: "+why)
	}
}

var containerCommand = lazy.Regexp(`\b(docker|podman)([ -]compose\b|\s+(container\s+)?(run|start)\b)`)

// escapesKill returns why processes of the unit may be outside of its control group, or outlive it.
func (r *optionReader) escapesKill() string {
	for _, part := range r.bundle().Parts {
		command := strings.Join(part.Values("Service", "ExecStart"), " ")
		switch mode := part.Value("Service", "KillMode"); {
		case r.name.Suffix() == ".kube":
			return "Podman runs its containers outside of the unit"
		case mode == "none" || mode == "process":
			return "it has KillMode=" + mode
		case containerCommand().MatchString(command) && !strings.Contains(command, "--cgroups=split"):
			return "its container runs outside of the unit; use a .container file"
		case part.HasContainers() && cmp.Or(part.Get("CgroupsMode"), "split") != "split":
			return "it has CgroupsMode=" + part.Get("CgroupsMode")
		}
	}
	return ""
}

// parseExpose parses "[ADDRESS:]PORT[:TARGET]".
func parseExpose(text string) (route Route, err error) {
	errSyntax := errors.New("is not [ADDRESS:]PORT[:TARGET], such as 192.0.2.10:80 or [2001:db8::10]:80:8080")
	address, ports := "", text
	if rest, isIPv6 := strings.CutPrefix(text, "["); isIPv6 {
		address, ports, _ = strings.Cut(rest, "]:")
	} else if strings.Contains(text, ".") {
		address, ports, _ = strings.Cut(text, ":")
	}
	if strings.HasSuffix(ports, "/udp") {
		return route, errors.New("is not possible: only TCP is balanced")
	}
	if ports != text {
		if route.Addr, err = netip.ParseAddr(address); err != nil {
			return route, errSyntax
		}
		if !route.Addr.IsGlobalUnicast() || route.Addr.Is4In6() || route.Addr.Zone() != "" {
			return route, errors.New("needs a free address in the subnet of the machines; leave it out to use the port on all machines")
		}
	}
	port, target, hasTarget := strings.Cut(strings.TrimSuffix(ports, "/tcp"), ":")
	if route.Port, route.Target = portNumber(port), portNumber(target); route.Port == 0 || hasTarget && route.Target == 0 {
		return route, errSyntax
	}
	return route, nil
}

// portNumber returns 0 for invalid text.
func portNumber(text string) uint16 {
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(n)
}
