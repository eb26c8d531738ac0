package unit

import (
	"path"
	"slices"
	"strconv"
	"strings"
)

// podman reads what the scheduler needs to know from the sections of a Quadlet
// file, so that users do not have to repeat it in [X-Fleet]: published ports,
// memory, local volumes, and the version of Podman. Options in [X-Fleet] have
// precedence.
func (r *optionReader) podman(o *Options) {
	if !r.name.IsQuadlet() {
		return
	}
	main, files := r.file.SplitFiles()
	version := podmanVersions[r.name.Suffix()]
	memory := r.podmanMemory(main)
	volume := r.localVolume(main, files)
	for name, text := range files {
		version = max(version, podmanVersions[path.Ext(name)])
		if path.Ext(name) != ".container" {
			continue
		}
		if f, err := Parse([]byte(text)); err == nil { // a container of this pod
			memory += r.podmanMemory(f)
			if v := r.localVolume(f, files); v != "" && (volume == "" || v < volume) {
				volume = v
			}
		}
	}
	o.Require = append(o.Require, Condition{Text: "podman>=" + version})
	for _, p := range r.publishedPorts(main) {
		if !slices.Contains(o.Ports, p) {
			o.Ports = append(o.Ports, p)
		}
	}
	if o.Request.Memory == 0 {
		o.Request.Memory = memory
	}
	if volume != "" && !o.Global && len(r.values([]string{"Pin"})) == 0 {
		o.PinFirst, o.LocalVolume = true, volume
	}
}

// podmanVersions maps each file type to the oldest Podman that it can run with. Versions are
// compared as strings, which works as long as each component has one digit.
var podmanVersions = map[string]string{
	".container": "4.9", ".kube": "4.9", ".volume": "4.9", ".network": "4.9", ".image": "4.9",
	".pod": "5.0", ".build": "5.2", ".artifact": "5.7",
}

// expand replaces specifiers such as %i. A template has no values for them yet, so in a template a
// text with specifiers becomes "".
func (r *optionReader) expand(text string) string {
	expanded := r.name.Expand(text)
	if r.name.IsTemplate() && expanded != text {
		return ""
	}
	return expanded
}

func (r *optionReader) podmanMemory(f *File) int64 {
	// Podman writes sizes as 512m.
	n, _ := ParseSize(strings.ToUpper(r.expand(f.Value("Container", "Memory")))) // podman reports errors
	return n
}

// publishedPorts returns the host ports in PublishPort=: 8080 for "8080:80". It skips entries
// without a host port, because Podman picks a free one for them.
func (r *optionReader) publishedPorts(f *File) []Port {
	var ports []Port
	for _, text := range f.Values(r.name.QuadletSection(), "PublishPort") {
		// [[IP:][HOST-PORT]:]CONTAINER-PORT[/PROTOCOL]; each port can be a range
		text, protocol, _ := strings.Cut(r.expand(text), "/")
		host, _, ok := cutLast(text, ":")
		if _, port, hasIP := cutLast(host, ":"); hasIP {
			host = port
		}
		first, last, isRange := strings.Cut(host, "-")
		from, err := strconv.ParseUint(first, 10, 16)
		to := from
		if isRange && err == nil {
			to, err = strconv.ParseUint(last, 10, 16)
		}
		if !ok || err != nil || from == 0 {
			continue
		}
		for n := from; n <= to; n++ {
			ports = append(ports, Port{Number: uint16(n), UDP: protocol == "udp"})
		}
	}
	return ports
}

// cutLast is like strings.Cut, but cuts at the last separator.
func cutLast(s, separator string) (before, after string, found bool) {
	i := strings.LastIndex(s, separator)
	if i < 0 {
		return s, "", false
	}
	return s[:i], s[i+len(separator):], true
}

// localVolume returns the first volume or directory of a container whose data is
// only on one machine. It returns "" if there is none.
func (r *optionReader) localVolume(f *File, files map[string]string) string {
	for _, text := range slices.Concat(f.Values("Container", "Volume"), f.Values("Pod", "Volume")) {
		parts := strings.Split(r.expand(text), ":")
		if len(parts) < 2 {
			continue // a volume without a name lives only as long as its container
		}
		readOnly := len(parts) > 2 && slices.Contains(strings.Split(parts[2], ","), "ro")
		if isLocalVolume(parts[0], readOnly, files) {
			return parts[0]
		}
	}
	for _, text := range f.Values("Container", "Mount") {
		source, kind, readOnly := "", "volume", false
		for part := range strings.SplitSeq(r.expand(text), ",") {
			switch key, value, _ := strings.Cut(part, "="); key {
			case "type":
				kind = value
			case "source", "src":
				source = value
			case "ro", "readonly":
				readOnly = value != "false"
			}
		}
		if (kind == "volume" || kind == "bind") && source != "" && isLocalVolume(source, readOnly, files) {
			return source
		}
	}
	return ""
}

// sharedFilesystems are the types of volumes whose data other machines can reach.
var sharedFilesystems = []string{"nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "9p", "virtiofs"}

func isLocalVolume(source string, readOnly bool, files map[string]string) bool {
	if strings.HasPrefix(source, "/") || strings.HasPrefix(source, "%") {
		return !readOnly && !isTemporary(source)
	}
	if strings.HasPrefix(source, ".") {
		return false // a file of the bundle
	}
	f, err := Parse([]byte(files[source]))
	if err != nil || path.Ext(source) != ".volume" {
		return true
	}
	driver, kind := f.Value("Volume", "Driver"), f.Value("Volume", "Type")
	return (driver == "" || driver == "local") && kind != "tmpfs" && !slices.Contains(sharedFilesystems, kind)
}

// isTemporary reports whether a directory is in /run, /tmp or a similar place without persistent
// data. Mounting it does not pin a unit to its machine.
func isTemporary(dir string) bool {
	return slices.ContainsFunc([]string{"/run", "/dev", "/proc", "/sys", "/tmp", "%t", "%d", "%T"}, func(root string) bool {
		return dir == root || strings.HasPrefix(dir, root+"/")
	})
}
