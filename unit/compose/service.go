package compose

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// translator makes the files of a loaded project. It collects the mistakes in its sources.
type translator struct {
	*sources
	project *types.Project
	files   map[string]*file
	secrets map[string]composefile.Secret
}

// newFile adds a file for a service, volume or network.
func (t *translator) newFile(name string, origin ...string) *file {
	if _, err := fs.Lstat(t.dir, name); err == nil {
		t.fail(origin, "the folder has a file %s already: rename one of them", name)
	} else if err := unit.CheckNewName(name); err != nil {
		t.fail(origin, "%v", err)
	}
	t.files[name] = &file{sources: t.sources, name: name, origin: origin}
	return t.files[name]
}

// stem returns "shop-db" for the service db.
func (t *translator) stem(service string) string { return t.project.Name + "-" + service }

func (t *translator) containerName(service string) string {
	return cmp.Or(t.project.Services[service].ContainerName, t.stem(service)+"-1")
}

// service is a service with its .container file. The file has only keys of Podman 4.9, and flags for the rest.
type service struct {
	*translator
	*file
	c       types.ServiceConfig
	replica int // from 1
}

func (s service) refuse(origin from, format string, args ...any) {
	s.file.fail(s.at(origin), format, args...)
}

func (s service) note(origin from, format string, args ...any) {
	s.file.warn(s.at(origin), format, args...)
}

func (t *translator) addService(c types.ServiceConfig, replica int) {
	f := t.newFile(t.replicaStem(c.Name, replica)+".container", "services", c.Name)
	s := service{translator: t, file: f, c: c, replica: replica}
	s.add("", "Unit.Description", "Service "+c.Name+" of the project "+t.project.Name)
	s.set("container_name", "ContainerName", s.container())
	s.addImage()
	s.addProcess()
	s.addLabels()
	s.c = s.addNames()
	s.addNetworks()
	s.c.Ports = s.replicaPorts()
	s.addPorts()
	s.addExposedPorts()
	s.c.Configs = s.addConfigs()
	s.addVolumes()
	s.addSecrets()
	s.addPermissions()
	s.addResources()
	s.addDependencies()
	s.addLife()
	s.addHooks()
	s.addDeploy()
	if !isScheduled(c) {
		s.add("", "Install.WantedBy", "multi-user.target")
	}
	s.set("", composefile.Section+".Project", t.project.Name)
	s.set("", composefile.Section+".Service", c.Name)
	s.addReplicaRules()
	s.addFleetOptions()
	if isForSwarm(c) {
		s.fillTemplates()
	}
}

// addNames adds what names the container beside its networks. It returns the service without a host name
// that is a template of Swarm, and so no alias.
func (s service) addNames() types.ServiceConfig {
	if isForSwarm(s.c) && swarmTemplate().MatchString(s.c.Hostname) {
		s.set("hostname", "HostName", s.c.Hostname)
		s.c.Hostname = ""
	}
	if keys := s.c.NetworksByPriority(); s.c.MacAddress != "" && len(keys) > 0 {
		first := *cmp.Or(s.c.Networks[keys[0]], &types.ServiceNetworkConfig{})
		first.MacAddress = cmp.Or(first.MacAddress, s.c.MacAddress)
		s.c.Networks[keys[0]] = &first
	} else {
		flag(s.file, "mac_address", "--mac-address", s.c.MacAddress)
	}
	if s.c.DomainName != "" {
		s.note("domainname", "it has no effect, because Podman cannot set it: write the full name into hostname")
	}
	for _, link := range s.c.ExternalLinks {
		if name, alias, _ := strings.Cut(link, ":"); alias != "" && alias != name {
			s.refuse("external_links", "another container cannot get the name %s here: give it that alias on a common network", alias)
		} else {
			s.note("external_links", "it has no effect: the name %s works if that container is on a common network", name)
		}
	}
	return s.c
}

// addLabels also adds the labels by which tools such as Traefik know a container of Compose. It leaves out those
// with the path of the folder, because two checkouts must give the same unit.
func (s service) addLabels() {
	s.assign("labels", "Label", s.c.Labels)
	for _, name := range slices.Sorted(maps.Keys(s.c.Annotations)) {
		flag(s.file, "annotations", "--annotation", name+"="+s.c.Annotations[name])
	}
	s.words("", "Label", "com.docker.compose.project="+s.project.Name)
	s.words("", "Label", "com.docker.compose.service="+s.c.Name)
	s.words("", "Label", "com.docker.compose.container-number="+strconv.Itoa(s.replica))
	s.words("", "Label", "com.docker.compose.oneoff=False")
	s.add("", "Label", podman.KeepsVolumesLabel+"=true")
}

var exposedPort = lazy.Regexp(`^\d{1,5}(-\d{1,5})?(/tcp|/udp)?$`)

// addExposedPorts opens the ports only to the cluster, at the private address. A proxy that reads the socket learns from it where the service listens.
func (s service) addExposedPorts() {
	for _, port := range s.c.Expose {
		if exposedPort().MatchString(port) {
			s.set("expose", "ExposeHostPort", port)
		} else {
			s.note("expose", "%q is skipped, because it is not a port such as 80 or 53/udp", port)
		}
	}
}

// addReadOnly takes away the writable /tmp, /var/tmp and /run that only Podman has. Podman then also protects
// /dev/shm, which Docker does not.
func (s service) addReadOnly() {
	s.add("read_only", "ReadOnly", "true")
	if s.c.Ipc != "" && s.c.Ipc != "private" {
		s.note("read_only", "/tmp, /var/tmp and /run stay writable, because the service shares /dev/shm")
		return
	}
	flag(s.file, "read_only", "--read-only-tmpfs", "false")
	isMounted := slices.ContainsFunc(s.c.Volumes, func(v types.ServiceVolumeConfig) bool { return path.Clean(v.Target) == "/dev/shm" })
	isTmpfs := slices.ContainsFunc(s.c.Tmpfs, func(text string) bool { return strings.HasPrefix(text+":", "/dev/shm:") })
	if !isMounted && !isTmpfs {
		s.set("read_only", "Tmpfs", fmt.Sprint("/dev/shm:rw,noexec,mode=1777,size=", cmp.Or(int64(s.c.ShmSize), 64<<20)))
	}
}

func (s service) addProcess() {
	c := s.c
	if c.Entrypoint != nil {
		flag(s.file, "entrypoint", "--entrypoint", s.asJSON("entrypoint", c.Entrypoint))
	}
	s.words("command", "Exec", c.Command...)
	s.assign("environment", "Environment", c.Environment.ToMapping())
	s.set("user", "User", c.User)
	for _, group := range c.GroupAdd {
		flag(s.file, "group_add", "--group-add", group)
	}
	s.set("working_dir", "WorkingDir", c.WorkingDir)
	flag(s.file, "stop_signal", "--stop-signal", c.StopSignal)
	if c.Umask != nil {
		flag(s.file, "umask", "--umask", fmt.Sprintf("%04o", *c.Umask))
	}
	flag(s.file, "tty", "--tty", c.Tty)
	if c.Init != nil && *c.Init {
		s.add("init", "RunInit", "true")
	}
	if c.StopGracePeriod != nil {
		flag(s.file, "stop_grace_period", "--stop-timeout", seconds(time.Duration(*c.StopGracePeriod)))
		s.add("stop_grace_period", "Service.TimeoutStopSec", seconds(time.Duration(*c.StopGracePeriod)+30*time.Second))
	}
	switch {
	case c.Logging == nil || c.Logging.Driver == "journald" && len(c.Logging.Options) == 0:
	case c.Logging.Driver == "none":
		s.add("logging", "LogDriver", "none")
	case slices.Contains([]string{"", "json-file", "local", "journald"}, c.Logging.Driver):
		s.note("logging", "it has no effect: the log goes to the journal, which has its own limits")
	default:
		s.note("logging driver", "the log goes to the journal, and not to %s", c.Logging.Driver)
	}
}

func (s service) addPermissions() {
	c := s.c
	flag(s.file, "privileged", "--privileged", c.Privileged)
	flag(s.file, "userns_mode", "--userns", c.UserNSMode)
	flag(s.file, "cgroup", "--cgroupns", c.Cgroup)
	if c.Isolation != "" && c.Isolation != "default" {
		s.refuse("isolation", "%s exists only on Windows", c.Isolation)
	}
	s.set("cap_drop", "DropCapability", c.CapDrop...)
	s.set("cap_add", "AddCapability", c.CapAdd...)
	if c.ReadOnly {
		s.addReadOnly()
	}
	s.addDevices()
	for _, option := range c.SecurityOpt {
		name, value := option, "true"
		if i := strings.IndexAny(option, "=:"); i >= 0 {
			name, value = option[:i], option[i+1:]
		}
		switch {
		case name == "no-new-privileges":
			s.set("security_opt", "NoNewPrivileges", value)
		case name == "seccomp" && value != "unconfined" && !strings.HasPrefix(value, "/"):
			s.refuse("security_opt", "a seccomp profile needs an absolute path on the machines")
		case name == "systempaths":
			flag(s.file, "security_opt", "--security-opt", "unmask=ALL")
		default:
			flag(s.file, "security_opt", "--security-opt", name+"="+value)
		}
	}
	for _, namespace := range [][2]string{{"ipc", c.Ipc}, {"pid", c.Pid}, {"uts", c.Uts}} {
		key, mode := namespace[0], namespace[1]
		if other, ok := strings.CutPrefix(mode, types.ServicePrefix); ok {
			mode = "container:" + s.containerName(other)
		}
		flag(s.file, from(key), "--"+key, mode)
	}
	sysctls := map[string]string{}
	if slices.Contains([]string{"", "bridge", "default", "none"}, c.NetworkMode) { // Docker lets each user of a container listen on port 80
		sysctls["net.ipv4.ip_unprivileged_port_start"] = "0"
	}
	maps.Copy(sysctls, c.Sysctls)
	s.assign("sysctls", "Sysctl", sysctls)
}

func (s service) addResources() {
	c := s.c
	limits := types.Resource{NanoCPUs: types.NanoCPUs(c.CPUS), MemoryBytes: c.MemLimit, Pids: c.PidsLimit}
	reserved := types.Resource{MemoryBytes: c.MemReservation}
	if c.Deploy != nil {
		more := cmp.Or(c.Deploy.Resources.Limits, &limits)
		limits = types.Resource{NanoCPUs: cmp.Or(more.NanoCPUs, limits.NanoCPUs), MemoryBytes: cmp.Or(more.MemoryBytes, limits.MemoryBytes), Pids: cmp.Or(more.Pids, limits.Pids)}
		more = cmp.Or(c.Deploy.Resources.Reservations, &reserved)
		reserved.NanoCPUs, reserved.MemoryBytes = more.NanoCPUs, cmp.Or(more.MemoryBytes, reserved.MemoryBytes)
	}
	flag(s.file, "cpus", "--cpus", float32(limits.NanoCPUs))
	flag(s.file, "mem_limit", "--memory", int64(limits.MemoryBytes))
	flag(s.file, "memswap_limit", "--memory-swap", int64(c.MemSwapLimit))
	flag(s.file, "cpu_shares", "--cpu-shares", c.CPUShares)
	flag(s.file, "cpu_period", "--cpu-period", c.CPUPeriod)
	flag(s.file, "cpu_quota", "--cpu-quota", c.CPUQuota)
	if c.CPUCount != 0 || c.CPUPercent != 0 {
		s.note("", "cpu_count and cpu_percent have no effect on Linux: use cpus")
	}
	if c.MemSwappiness != 0 || c.OomKillDisable {
		s.note("", "mem_swappiness and oom_kill_disable have no effect, as with Docker on version 2 of control groups")
	}
	flag(s.file, "cpuset", "--cpuset-cpus", c.CPUSet)
	flag(s.file, "oom_score_adj", "--oom-score-adj", c.OomScoreAdj)
	for _, n := range []struct {
		origin from
		key    string
		value  int64
	}{
		{"pids_limit", "PidsLimit", limits.Pids},
		{"shm_size", "ShmSize", int64(c.ShmSize)},
		{"deploy resources", "X-Fleet.Memory", int64(reserved.MemoryBytes)},
	} {
		if n.value != 0 {
			s.add(n.origin, n.key, fmt.Sprint(n.value))
		}
	}
	if limits.Pids != 0 { // as under Docker, it replaces the default of systemd
		s.add("pids_limit", "Service.TasksMax", "infinity")
	}
	if reserved.NanoCPUs != 0 {
		s.add("deploy resources", "X-Fleet.CPU", fmt.Sprintf("%.0fm", reserved.NanoCPUs*1000))
	}
	for _, name := range slices.Sorted(maps.Keys(c.Ulimits)) {
		u := c.Ulimits[name]
		limit := fmt.Sprintf("%s=%d:%d", name, cmp.Or(u.Single, u.Soft), cmp.Or(u.Single, u.Hard))
		flag(s.file, "ulimits", "--ulimit", limit) // Podman 4 takes only the last Ulimit=
	}
}

func seconds(d time.Duration) string {
	return strconv.FormatInt(int64((d+time.Second-1)/time.Second), 10)
}

// addFleetOptions copies x-fleet. The reader of the folder checks the values.
func (s service) addFleetOptions() {
	options, ok := s.c.Extensions["x-fleet"].(map[string]any)
	if !ok && s.c.Extensions["x-fleet"] != nil {
		s.refuse("x-fleet", "it must be a mapping, such as {Copies: 2}")
	}
	for _, key := range slices.Sorted(maps.Keys(options)) {
		origin := from("x-fleet " + key)
		values, isList := options[key].([]any)
		if !isList {
			values = []any{options[key]}
		}
		if !slices.Contains(unit.OptionNames(), key) {
			s.refuse(origin, "this is not the name of an option, such as %s", cmp.Or(usertext.Suggest(key, unit.OptionNames()), "Copies"))
			continue
		}
		for _, value := range withoutBlanks(values) {
			switch value := value.(type) {
			case bool:
				s.add(origin, "X-Fleet."+key, map[bool]string{true: "yes", false: "no"}[value])
			case string, int, float64:
				s.add(origin, "X-Fleet."+key, s.withOwnPorts(key, fmt.Sprint(value)))
			default:
				s.refuse(origin, "the value must be a text, a number, true, false, or a list of these")
			}
		}
	}
}

// withoutBlanks removes what empty variables leave in the values of an option. An option without any value keeps an
// empty one, for the reader to refuse: without AllowFrom, for example, all clients would be admitted.
func withoutBlanks(values []any) (kept []any) {
	for _, value := range values {
		if text, isText := value.(string); isText {
			value = strings.TrimSpace(text)
		}
		if value != "" {
			kept = append(kept, value)
		}
	}
	if kept == nil && len(values) > 0 {
		return []any{""}
	}
	return kept
}
