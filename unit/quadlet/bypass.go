package quadlet

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bridge"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// FindBypass returns how a unit can open connections that neither come from a slice of its own nor are routed by this
// machine, or "". A firewall cannot tell such connections from those of the machine. A file server at an address in
// allow is no bypass. It takes units of all types, but does not read the scripts that they run.
func FindBypass(u unit.Unit, allow []netip.Prefix) string {
	main, files := u.File.SplitFiles()
	b := bundlefile.Open(u.Name, main, files)
	for _, p := range b.Parts {
		if reason := cmp.Or(directNetwork(b, p), remoteMount(p, allow), foreignProcess(p)); reason != "" {
			return reason
		}
	}
	return ""
}

func directNetwork(b podman.Bundle, p podman.Part) string {
	for _, a := range b.Attachments(p) {
		options := podman.Words(a.File().All("Options", "--opt", "-o")...)
		mode := ""
		if slices.ContainsFunc(options, unmanaged().MatchString) {
			mode = "unmanaged"
		}
		switch {
		case a.Ref == "ns":
			return "it joins the network namespace of another program"
		case bridge.IsDirect(a.File().Get("Driver"), mode), bridge.ReadPodman("/").HasDirect(a.Name):
			return "its network " + a.Name + " bypasses the firewall of the machine"
		}
	}
	return ""
}

var (
	unmanaged = lazy.Regexp(`(^|,)mode=unmanaged(,|$)`)
	// remoteType matches the file systems for which the kernel connects, and remoteSource a device on a server.
	remoteType   = lazy.Regexp(`^(nfs4?|cifs|smb3|ceph|glusterfs|9p)$`)
	remoteSource = lazy.Regexp(`^(//[^/]|[^/]*:/)`)
	// serverAddress matches the address in addr=192.0.2.7, in 192.0.2.7:/srv and in //192.0.2.7/srv.
	serverAddress = lazy.Regexp(`\b(?:addr|ip)=\[?([\da-fA-F.:]+)|^(?://)?\[?([\da-fA-F.:]+?)\]?:?/`)
)

func remoteMount(p podman.Part, allow []netip.Prefix) string {
	section := "Mount"
	device := p.Expand(p.Value(section, "What"))
	if podman.Section(p.Name) == "Volume" {
		section = "Volume"
		device = p.Expand(p.Get("Device"))
		if driver := p.Get("Driver"); !slices.Contains([]string{"", "local", "image"}, driver) {
			return fmt.Sprintf("the driver %s of its volume %s may connect to a server", driver, p.PodmanName())
		}
	}
	kind := p.Value(section, "Type")
	isRemote := remoteType().MatchString(kind)
	if kind == "" {
		isRemote = remoteSource().MatchString(device)
	}
	if !isRemote || isAllowedServer(allow, p.Expand(p.Value(section, "Options")), device) {
		return ""
	}
	return "it mounts " + device + " from a file server"
}

// isAllowedServer reports whether the first text that names a server has an address in allow.
func isAllowedServer(allow []netip.Prefix, texts ...string) bool {
	for _, text := range texts {
		if m := serverAddress().FindStringSubmatch(text); m != nil {
			addr, _ := netip.ParseAddr(m[1] + m[2]) // no network contains a host name
			return slices.ContainsFunc(allow, func(p netip.Prefix) bool { return p.Contains(addr) })
		}
	}
	return false
}

// bypassCommands are the commands whose connections do not come from the slice of their unit.
var bypassCommands = []struct {
	pattern *regexp.Regexp
	reason  string
}{
	{regexp.MustCompile(`\bdocker\s.*--net(work)?[= ]["']?host\b`), "Docker runs its container on the host's network, outside of the unit"},
	{regexp.MustCompile(`\bdocker(-compose|\s+compose|\s+(container\s+)?start)\s`), "Docker may run its containers on the host's network, outside of the unit"},
	{regexp.MustCompile(`\bsystemd-run\s`), "systemd-run starts its command outside of the unit"},
	{regexp.MustCompile(`\b(macvlan|ipvlan)\b`), "its command uses a network that bypasses the firewall of the machine"},
	{regexp.MustCompile(`\bmount(\.|\s.*(-t\s*|--types[= ]))(nfs|cifs|smb3|ceph)`), "its command mounts from a file server"},
	{machineSlice(), "its container runs in a slice of the machine's own programs"},
}

var machineSlice = lazy.Regexp(`--cgroup-parent[= ]["']?/?(system|user)[.-]`)

func foreignProcess(p podman.Part) string {
	user := p.Value("Service", "User")
	if p.Value("Service", "PAMName") != "" && slices.Contains([]string{"", "root", "0"}, user) {
		return "PAMName= makes it a login of root"
	}
	var commands []string
	for _, key := range []string{"ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost", "ExecReload", "ExecStop", "ExecStopPost"} {
		commands = append(commands, p.Values("Service", key)...)
	}
	commands = append(commands, machineSlice().FindString(strings.Join(p.All("PodmanArgs"), " ")))
	for _, c := range bypassCommands {
		if slices.ContainsFunc(commands, c.pattern.MatchString) {
			return c.reason
		}
	}
	return ""
}
