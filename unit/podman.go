package unit

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/unit/internal/podman"
)

// podman reads what the scheduler needs to know from the sections of a Quadlet
// file, so that users do not have to repeat it in [X-Fleet]: published ports,
// memory, local volumes, and the version of Podman. Options in [X-Fleet] have
// precedence.
func (r *optionReader) podman(o *Options) {
	if !r.name.IsQuadlet() {
		for _, v := range r.values([]string{"Owner"}) {
			r.warn(v.key, v.line, "Owner works only in Quadlet files: set User= in [Service]")
		}
		return
	}
	b := r.bundle()
	version, memory := "", int64(0)
	for _, part := range b.Parts {
		version = max(version, podmanVersions[path.Ext(part.Name)])
		if part.Unit == string(r.name) {
			// Podman writes sizes as 512m, and reports errors itself.
			n, _ := ParseSize(strings.ToUpper(r.expand(part.Get("Memory"))))
			memory += n
		}
	}
	o.Require = append(o.Require, Condition{Text: "podman>=" + version})
	for line, text := range r.file.all(fleetSection, "Owner") { // an error would stop a unit from before this option
		if _, _, ok := podman.ParseOwner(text); !ok {
			r.warn("Owner", line, fmt.Sprintf("Owner %q is not USER or USER:HOME, such as ann:/srv/ann", text))
		}
	}
	o.Ports = appendNew(o.Ports, r.publishedPorts(b)...)
	o.Request.Memory = cmp.Or(o.Request.Memory, memory)
	volumes, _ := r.volumes(b, false)
	i := slices.IndexFunc(volumes, func(v Volume) bool { return !v.ReadOnly })
	if i >= 0 && !o.Global && len(r.values([]string{"Pin"})) == 0 {
		o.PinFirst, o.LocalVolume = true, volumes[i].Source
	}
}

// bundle returns the result of bundleOf, which it computes once.
func (r *optionReader) bundle() podman.Bundle {
	if r.parts.Parts == nil {
		r.parts = bundleOf(string(r.name), r.file)
	}
	return r.parts
}

// bundleOf returns a unit with its bundled files. A unit that is no Quadlet file has one part.
func bundleOf(name string, f *File) podman.Bundle {
	convert := func(f *File) (options []podman.Option) {
		for _, o := range f.Options() {
			if !Name(name).IsQuadlet() {
				o.Value = joinLines(o.Value)
			}
			options = append(options, podman.Option(o))
		}
		return options
	}
	main, files := f.SplitFiles()
	return podman.NewBundle(name, convert(main), files, func(text string) []podman.Option {
		f, _, _ := Read(name, []byte(text)) // the Runner reports errors
		return convert(f)
	})
}

// newerKeys maps the keys that Podman 4.9 refuses to the first version that has them.
var newerKeys = map[string]string{
	"Entrypoint":   "5.0",
	"StopTimeout":  "5.0",
	"GroupAdd":     "5.1",
	"LogOpt":       "5.2",
	"NetworkAlias": "5.2",
	"StopSignal":   "5.2",
	"AddHost":      "5.3",
	"ServiceName":  "5.3",
	"StartWithPod": "5.3",
	"Memory":       "5.5",
}

// featureVersion returns Profile.Podman and Profile.PodmanSetting.
func featureVersion(b podman.Bundle) (version, setting string) {
	need := func(since, name string) {
		if since > version {
			version = since
			setting = name
		}
	}
	for _, part := range b.Parts {
		for _, o := range part.Options {
			if since := newerKeys[o.Name]; since != "" && part.Get(o.Name) != "" {
				need(since, o.Name+"=")
			}
		}
		if part.Get("Notify") == "healthy" { // Podman 4.9 takes it for "false"
			need("5.0", "Notify=healthy")
		}
		for _, network := range part.All("Network") {
			if podman.Section(network) == "Container" {
				need("5.3", "Network="+network)
			}
		}
		if strings.HasSuffix(part.Name, "@.volume") {
			need("5.7", "Volume="+part.Name)
		}
	}
	return version, setting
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

// publishedPorts returns the host ports in PublishPort=: 8080 for "8080:80". It skips entries
// without a host port, because Podman picks a free one for them.
func (r *optionReader) publishedPorts(b podman.Bundle) []Port {
	var ports []Port
	kube, _ := b.Kube(b.Parts[0]) // Podman reports errors
	for _, text := range append(b.Parts[0].All("PublishPort"), kube.Ports...) {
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
