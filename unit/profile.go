package unit

import (
	"cmp"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/unit/internal/podman"
)

// Profile is what the sections of systemd and Podman say about a unit: what it needs from its machine
// and from other units, and how it behaves. It includes drop-ins, the containers of a pod, and the
// YAML of a .kube file.
type Profile struct {
	Links
	// Service is the name of the unit in systemd: web.service for web.container.
	Service string
	// After and Wants have the names in the settings of the section "Unit".
	After, Wants []string
	// Oneshot is true for Type=oneshot. A Job is a oneshot that is inactive when it has finished,
	// or has Once=yes.
	Oneshot, Job bool
	// Persistent is true for a timer that makes up for a missed run.
	Persistent bool
	// Scheduled is true for a job with Schedule=. ScheduleOf has the name of that job in the timer that a deployment
	// has made for it.
	Scheduled  bool
	ScheduleOf string
	// Unpinned is true for Pin=no in [X-Fleet]: the unit may move without its data.
	Unpinned bool
	// State has the data of a unit without Pin= that only [Service] names: StateDirectory=, and the mounts of
	// "podman run" and "docker run". By the rule of fleet it binds no unit, so it is not in Volumes, see WithState.
	// A global unit has none.
	State []Volume
	// StateDirectories are the absolute paths of StateDirectory=.
	StateDirectories []string
	// NetworkVolumes are the names of the volumes on NFS and the like that the unit writes. They bind no unit.
	NetworkVolumes []string
	// OnlyRead are the names in Volumes that each container of the unit mounts read-only. For a volume of Podman, that
	// does not set Volume.ReadOnly.
	OnlyRead []string
	// Installed is true if [Install] makes another unit start this one.
	Installed bool
	// RestartDelay and StartTimeout are RestartSec= and TimeoutStartSec=; 0 if unset or infinite.
	// StartTimeout is at least a minute more than HealthStartPeriod=.
	RestartDelay, StartTimeout time.Duration
	// Secrets are the names in Quadlet's Secret=.
	Secrets []string
	// Podman is the oldest version that implements all settings, or "" if any version does.
	Podman string
	// PodmanSetting is the setting that needs this version, such as "StopSignal=" or "Notify=healthy".
	PodmanSetting string
	// Networks are the networks of the container or pod that span the machines.
	Networks []Network
	// Ports are the ports of the container or pod. A published port does not occur again as an exposed one.
	Ports []ContainerPort
	// Images, Paths and Owner are what the unit needs from its machine, see [Containers]. Images has the
	// names that the files tell exactly, and Owner is "" for root.
	Images []ImageUse
	Paths  []string
	Owner  string
	// MadeNetworks are the networks of Podman that the unit may create.
	MadeNetworks []string
	// Compose is set for a service of a Compose project.
	Compose ComposeService
}

// NeedsSupply reports whether the unit needs images, paths or a user of its machine.
func (p Profile) NeedsSupply() bool { return len(p.Images)+len(p.Paths) > 0 || p.Owner != "" }

// WithState returns the profile in which State is a part of Volumes.
func (p Profile) WithState() Profile {
	p.Volumes = slices.Concat(p.Volumes, p.State)
	p.State = nil
	return p
}

// Links connect a unit with other units, and with data.
type Links struct {
	// Names are the names by which other units can refer to the unit: its files, services and
	// aliases, and "container:NAME" and "pod:NAME".
	Names []string `json:",omitempty"`
	// Needs name units that must be on the same machine, if they are units of the cluster.
	Needs []Link `json:",omitempty"`
	// Shares name things of one machine that hold no lasting data: networks, and folders in memory.
	Shares  []Link   `json:",omitempty"`
	Volumes []Volume `json:",omitempty"`
	// Untie has the patterns of Untie= in [X-Fleet].
	Untie []string `json:",omitempty"`
}

// Link is a setting that refers to another unit, or to a thing that units share.
type Link struct {
	Key    string // for example "Requires" or "Network"; "Unit" for the unit that a timer, socket or path starts
	Source string // as in the file: "app.network"
	Name   string // as on the machine: "systemd-app"
}

// IsRequired reports whether systemd refuses to start the unit without the named one.
func (l Link) IsRequired() bool {
	return slices.Contains([]string{"Requires", "BindsTo", "Requisite", "Unit"}, l.Key)
}

// IsTrigger reports whether the unit starts the named one when an event occurs.
func (l Link) IsTrigger() bool {
	return l.Key == "Unit" || l.Key == "OnFailure" || l.Key == "OnSuccess"
}

// Volume is data on the disk of one machine.
type Volume struct {
	// Name identifies the data in the cluster. It is the name of a Podman volume, an absolute path,
	// or for a folder beside the file a name such as "notes.container/data".
	Name string
	// Source is the volume or path as in the file, for example "data.volume" or "./data".
	Source string
	// ReadOnly is true for a path that the unit only reads. It is data only if another unit writes it.
	ReadOnly bool `json:",omitempty"`
}

// IsFolder reports whether the source is a path beside the Quadlet file.
func (v Volume) IsFolder() bool { return podman.IsRelative(v.Source) }

// Overlaps reports whether the volume has the given name, contains it, or is a part of it.
func (v Volume) Overlaps(name string) bool {
	return podman.Within(v.Name, name) || podman.Within(name, v.Name)
}

// ProfileOf returns the profile of a unit. It ignores invalid values, as systemd does.
func ProfileOf(name string, f *File) Profile {
	r := optionReader{name: Name(name), file: f}
	b := r.bundle()
	main := b.Parts[0]
	p := Profile{Service: main.Service(), Networks: networksOf(b)}
	p.Podman, p.PodmanSetting = featureVersion(b)
	p.Ports = r.containerPorts(b)
	p.MadeNetworks = b.MadeNetworks()
	p.Untie = texts(r.newFields("Untie"))
	p.Volumes, p.Shares = r.volumes(b, main.IsPinned())
	p.OnlyRead = onlyRead(b)
	if main.Value(fleetSection, "Pin") == "" && !r.boolean(globalKeys) {
		all, _ := r.volumes(b, true)
		for _, v := range all {
			if !slices.Contains(p.Volumes, v) {
				p.State = append(p.State, v)
			}
		}
	}
	p.StateDirectories = stateDirectories(main)
	p.NetworkVolumes = networkVolumes(b)
	p.Oneshot = main.Value("Service", "Type") == "oneshot" || r.name.IsQuadlet() && !main.HasContainers()
	p.Job = r.name.Suffix() == ".build" || main.Value("Service", "Type") == "oneshot" && !podman.IsTrue(main.Value("Service", "RemainAfterExit"))
	p.addCompose(main)
	p.Job = p.Job || r.once()
	p.Persistent = r.name.Suffix() == ".timer" && podman.IsTrue(main.Value("Timer", "Persistent"))
	p.Scheduled = p.Job && main.Value(fleetSection, "Schedule") != ""
	p.ScheduleOf = main.Value("X-Schedule", "Job")
	p.Installed = main.Value("Install", "WantedBy")+main.Value("Install", "RequiredBy") != ""
	p.Unpinned = slices.Contains(noWords, strings.ToLower(main.Value(fleetSection, "Pin")))
	p.RestartDelay = finite(main.Value("Service", "RestartSec"))
	for _, part := range b.Parts {
		p.StartTimeout = max(p.StartTimeout, finite(cmp.Or(part.Value("Service", "TimeoutStartSec"), part.Value("Service", "TimeoutSec"))))
		if podman.Section(part.Name) == "Container" {
			if period, _ := time.ParseDuration(part.Get("HealthStartPeriod")); period > 0 { // Podman reports errors
				p.StartTimeout = max(p.StartTimeout, period+time.Minute)
			}
			for _, value := range podman.Words(part.All("Secret", "--secret")...) {
				p.Secrets = appendNew(p.Secrets, podman.Secret(part.Expand(value))["source"])
			}
		}
		if part.Unit == name {
			p.addDependencies(part)
			p.addNetworks(b, part)
		}
	}
	if r.name.IsQuadlet() {
		p.addSupplies(b)
	}
	p.Needs = slices.DeleteFunc(p.Needs, func(l Link) bool { return slices.Contains(p.Names, l.Name) })
	return p
}

func (p *Profile) addSupplies(b podman.Bundle) {
	p.Owner = b.Owner
	p.Paths, _ = b.Paths()
	for _, use := range b.Images() {
		if use.Obstacle == "" {
			p.Images = appendNew(p.Images, ImageUse{use.Name, use.Policy == "always" || use.Policy == "newer", use.AutoUpdate})
		}
	}
}

// podmanExec matches the container in a command such as "podman exec -u postgres db pg_dump".
var podmanExec = lazy.Regexp(`podman\s+(?:container\s+)?exec(?:\s+(?:-[a-z]*[euw]|--env|--env-file|--user|--workdir)\s+\S+|\s+-\S+)*\s+"?([\w.-]+)`)

func (p *Profile) addDependencies(part podman.Part) {
	names := func(section, key string) []string {
		return strings.Fields(part.Expand(strings.Join(part.Values(section, key), " ")))
	}
	need := func(key string, names ...string) {
		for _, name := range names {
			p.Needs = appendNew(p.Needs, Link{key, name, name})
		}
	}
	if part.Name == part.Unit || part.HasContainers() { // several units can have the same volume or network
		p.Names = appendNew(p.Names, append([]string{part.Name, part.Service()}, names("Install", "Alias")...)...)
	}
	for _, key := range []string{"Requires", "BindsTo", "Requisite", "PartOf", "OnFailure", "OnSuccess"} {
		need(key, names("Unit", key)...)
	}
	need("RequiredBy", names("Install", "RequiredBy")...)
	for _, key := range []string{"ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost"} {
		for _, line := range part.Values("Service", key) {
			for _, m := range podmanExec().FindAllStringSubmatch(part.Expand(line), -1) {
				p.Needs = appendNew(p.Needs, Link{key, "podman exec " + m[1], "container:" + m[1]})
			}
		}
	}
	p.After, p.Wants = append(p.After, names("Unit", "After")...), append(p.Wants, names("Unit", "Wants")...)
	switch n := Name(part.Name); n.Suffix() {
	case ".timer", ".path", ".socket":
		named := part.Value("Timer", "Unit") + part.Value("Path", "Unit") + part.Value("Socket", "Service")
		if podman.IsTrue(part.Value("Socket", "Accept")) {
			named = n.Prefix() + "@.service"
		}
		need("Unit", cmp.Or(part.Expand(named), n.Stem()+".service"))
	case ".automount":
		need("Unit", n.Stem()+".mount")
	}
}

func (p *Profile) addNetworks(b podman.Bundle, part podman.Part) {
	if !part.HasContainers() {
		return
	}
	kind := path.Ext(part.Name)[1:]
	networks := part.All("Network", "--network", "--net")
	if kind != "kube" {
		p.Names = append(p.Names, kind+":"+part.PodmanName())
	} else if networks == nil {
		networks = []string{"podman-default-kube-network"}
	}
	for _, value := range networks {
		value = part.Expand(value)
		list, _, _ := strings.Cut(value, ":")
		for ref := range strings.SplitSeq(list, ",") {
			if ref == "container" || path.Ext(ref) == ".container" {
				p.Needs = appendNew(p.Needs, Link{"Network", value, value})
			} else if name, isLocal := b.Network(ref); isLocal {
				p.Shares = appendNew(p.Shares, Link{"Network", ref, name})
			}
		}
	}
	for _, flag := range [][2]string{{"--pod", "pod:"}, {"--volumes-from", "container:"}} {
		for _, value := range part.All("", flag[0]) {
			name, _, _ := strings.Cut(part.Expand(value), ":")
			p.Needs = appendNew(p.Needs, Link{"PodmanArgs", flag[0] + " " + value, flag[1] + name})
		}
	}
}

// volumes returns the data that a unit mounts, and the mounts in the memory of its machine. withState adds those
// that only [Service] names.
func (r *optionReader) volumes(b podman.Bundle, withState bool) (volumes []Volume, shares []Link) {
	named := r.dataNames()
	for _, part := range b.Parts {
		if !withState && !part.HasContainers() {
			continue
		}
		for _, m := range b.Mounts(part) {
			v, storage := Volume{Source: part.Expand(m.Source), ReadOnly: m.ReadOnly}, podman.Disk
			if v.IsFolder() {
				v.Source = podman.Relative(v.Source)
				v.Name = cmp.Or(named[v.Source], path.Join(strings.NewReplacer(":", "_", `\`, "_").Replace(part.Unit), v.Source))
			} else {
				v.Name, storage = b.Locate(v.Source)
				// A variable from a file of the machine is equal only for the units that read this file.
				v.Name = strings.Replace(v.Name, "}", " in "+cmp.Or(part.Expand(part.Value("Service", "EnvironmentFile")), part.Unit)+"}", 1)
				v.ReadOnly = v.ReadOnly && strings.Contains(v.Name, "/") // Podman would create an empty volume
			}
			isMonitor := v.ReadOnly && slices.Contains([]string{"/etc", "/usr", "/var", "/var/lib", "/var/log"}, v.Name)
			switch {
			case r.expand(m.Source) == "" || isMonitor:
			case storage == podman.Disk:
				volumes = appendNew(volumes, v)
			case storage == podman.Memory:
				shares = appendNew(shares, Link{"Volume", v.Source, v.Name})
			}
		}
	}
	if withState {
		for _, dir := range stateDirectories(b.Parts[0]) {
			volumes = appendNew(volumes, Volume{Name: dir, Source: dir})
		}
	}
	// A folder that no unit writes travels with the unit.
	return slices.DeleteFunc(slices.Clone(volumes), func(v Volume) bool {
		writes := func(w Volume) bool { return !w.ReadOnly && w.Overlaps(v.Name) }
		return v.IsFolder() && named[v.Source] == "" && !slices.ContainsFunc(volumes, writes)
	}), shares
}

func stateDirectories(main podman.Part) (all []string) {
	for _, word := range podman.Words(main.Values("Service", "StateDirectory")...) {
		dir, _, _ := strings.Cut(main.Expand(word), ":")
		all = appendNew(all, path.Join(main.Expand("%S"), dir))
	}
	return all
}

func onlyRead(b podman.Bundle) (names []string) {
	var written []string
	for _, part := range b.Parts {
		for _, m := range b.Mounts(part) {
			name, _ := b.Locate(part.Expand(m.Source))
			if m.ReadOnly {
				names = appendNew(names, name)
			} else {
				written = append(written, name)
			}
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return slices.Contains(written, name) })
}

func networkVolumes(b podman.Bundle) (names []string) {
	for _, part := range b.Parts {
		if podman.Section(part.Name) == "Kube" {
			k, _ := b.Kube(part) // Podman reports errors
			names = appendNew(names, k.Remote...)
		}
		for _, m := range b.Mounts(part) {
			if name, storage := b.Locate(part.Expand(m.Source)); storage == podman.Remote && !m.ReadOnly {
				names = appendNew(names, name)
			}
		}
	}
	return names
}

// dataNames parses Data=./PATH:NAME.
func (r *optionReader) dataNames() map[string]string {
	names := map[string]string{}
	for _, v := range r.newValues("Data") {
		source, name, _ := strings.Cut(v.text, ":")
		if !podman.IsRelative(source) || !fs.ValidPath(name) || name[0] == '.' || strings.ContainsAny(name, `:\`) {
			r.fail(v, "%q is not ./PATH:NAME, such as ./data:notes/data", v.text)
			continue
		}
		names[podman.Relative(source)] = name
	}
	return names
}

func finite(text string) time.Duration {
	if d, err := ParseDuration(cmp.Or(text, "0")); err == nil && d != infinity {
		return d
	}
	return 0
}

func appendNew[T comparable](list []T, more ...T) []T {
	for _, v := range more {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}

// PossibleData returns the volumes that a unit would write if it had Pin=first. Unlike its Profile, it
// includes the StateDirectory= and the "docker run -v" of a plain service.
func (plumbing) PossibleData(name string, f *File) []Volume {
	pinned, _ := NewFile(append(f.Options(), Option{Section: fleetSection, Name: "Pin", Value: "first"})) // from a valid file
	return slices.DeleteFunc(ProfileOf(name, pinned).Volumes, func(v Volume) bool { return v.ReadOnly })
}
