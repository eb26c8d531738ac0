package cloudconfig

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit"
)

const networkd = "systemd-networkd.service"

// enableRequest is a unit to enable.
type enableRequest struct {
	unit    string
	runtime bool
}

// units adds unit files, enabled units and unit commands to the plan. The units come from the
// Config, from the options of the built-in services, and from Options.Units.
func (p *planner) units() error {
	if err := p.bootCommands(); err != nil {
		return err
	}
	if err := p.enroll(); err != nil {
		return err
	}
	for _, u := range p.config.CoreOS.Units {
		if err := p.unit(u); err != nil {
			return err
		}
	}
	// Like coreos-cloudinit 1.x, remove a runtime mask of these services even if the Config
	// does not contain them.
	for _, name := range []string{"etcd.service", "etcd2.service", "fleet.service", "locksmithd.service"} {
		if err := p.unmask(name, false); err != nil {
			return err
		}
	}
	for _, f := range p.config.Dropins() {
		switch {
		case f.Path != flannelOptions:
			p.addFile(desiredFile{path: f.Path, kind: regular, file: f})
		case p.options.Image:
			f.Content = p.config.CoreOS.Flannel.dropin()
			p.addFile(desiredFile{path: "/etc/systemd/system/flanneld.service.d/20-cloudinit.conf", kind: regular, file: f})
		}
	}
	update := p.config.CoreOS.Update
	switch {
	case update.RebootStrategy == "", p.strakeReplaces("locksmithd.service"):
	case update.RebootStrategy == "off":
		p.addFile(desiredFile{path: "/run/systemd/system/locksmithd.service", kind: link, link: "/dev/null"})
		p.addUpdateCommand("locksmithd.service", "stop")
	default:
		p.addUpdateCommand("locksmithd.service", "restart")
	}
	if (update.Group != "" || update.Server != "") && !p.strakeReplaces("update-engine.service") {
		p.addUpdateCommand("update-engine.service", "restart")
	}
	for _, u := range p.options.Units {
		if err := p.unit(u); err != nil {
			return err
		}
	}
	if err := p.setup(); err != nil {
		return err
	}
	return p.links()
}

// addUpdateCommand adds a command for a service that has new update options. If an image does not
// contain the service, no command is added.
func (p *planner) addUpdateCommand(unit, command string) {
	if _, _, err := p.findUnit(unit); err != nil && p.options.Image {
		return
	}
	p.actions = append(p.actions, Unit{Name: unit, Command: command})
}

// unit adds one item of coreos.units to the plan.
func (p *planner) unit(u Unit) error {
	if u.Name == "" {
		p.note("Skipping unit without name")
		return nil
	}
	dir := unitDir(u.Name, u.Runtime)
	if err := checkUnitName(u.Name); err != nil {
		p.step(Step{Op: OpWrite, Target: u.Name, unit: u.Name, Problem: err.Error()})
		return nil
	}
	if u.Content != "" {
		p.addFile(desiredFile{path: path.Join(dir, u.Name), kind: regular, file: File{Content: u.Content, Mode: defaultMode}, unit: u.Name})
	}
	for _, d := range u.DropIns {
		switch {
		case d.Name == "" || d.Content == "":
			p.note("Skipping drop-in of unit %s without name or content", u.Name)
		case checkFileName(d.Name) != nil:
			p.note("Skipping drop-in of unit %s: %v", u.Name, checkFileName(d.Name))
		default:
			p.addFile(desiredFile{
				path: path.Join(dir, u.Name+".d", d.Name), kind: regular,
				file: File{Content: d.Content, Mode: defaultMode}, unit: u.Name,
			})
		}
	}
	switch {
	case u.Mask:
		p.addFile(desiredFile{path: path.Join(dir, u.Name), kind: link, link: "/dev/null", unit: u.Name})
	case u.Runtime:
		if err := p.unmask(u.Name, true); err != nil {
			return err
		}
	}
	switch {
	case u.Enable && isNetwork(u.Name):
		p.note("Skipping enable for network-like unit %q", u.Name)
	case u.Enable:
		p.enables = append(p.enables, enableRequest{u.Name, u.Runtime})
	}
	if u.Command != "" && !isNetwork(u.Name) {
		p.actions = append(p.actions, u)
	}
	return nil
}

// unmask plans the removal of a unit's runtime mask: an empty file or a link to /dev/null below
// /run. A mask that this same plan adds is removed only if explicit is true.
func (p *planner) unmask(name string, explicit bool) error {
	file := p.persistentPath(path.Join(unitDir(name, true), name))
	if i, ok := p.indexOf[file]; ok {
		if p.desired[i].kind == link && explicit {
			p.addFile(desiredFile{path: file, kind: absent, unit: name})
		}
		return nil
	}
	if p.options.Image && p.before.Links[file] == "" {
		return nil // keep masks that belong to the image
	}
	now, err := p.view.look(file)
	switch {
	case err != nil:
		return fmt.Errorf("read %s: %w", file, err)
	case now.masked(), now.kind == regular && now.content == "" && !now.large:
		p.addFile(desiredFile{path: file, kind: absent, unit: name})
	case p.before.Files[file].SHA256 != "":
		// An earlier run created the file. planner.compare decides whether to keep it.
	case now.kind != absent:
		p.note("%s is not null or empty, refusing to unmask", file)
	}
	return nil
}

func isNetwork(name string) bool {
	return slices.Contains([]string{".network", ".netdev", ".link"}, path.Ext(name))
}

func unitDir(name string, runtime bool) string {
	dir := "/etc/systemd"
	if runtime {
		dir = "/run/systemd"
	}
	if isNetwork(name) {
		return dir + "/network"
	}
	return dir + "/system"
}

// unitError is the reason why systemd cannot load a unit, in the words of systemd.
type unitError string

func (f unitError) Error() string { return string(f) }

// findUnit returns the path and text that a unit file has after the plan is applied. For an
// instance such as a@1.service, it also searches for the template a@.service.
func (p *planner) findUnit(name string) (file, text string, err error) {
	for _, name := range []string{name, template(name)} {
		if name == "" {
			continue
		}
		for _, dir := range unitDirs {
			file := path.Join(dir, name)
			if i, ok := p.indexOf[file]; ok {
				switch w := p.desired[i]; w.kind {
				case regular:
					return file, w.file.Content, nil
				case link:
					return "", "", unitError("Unit file " + file + " is masked.")
				}
				continue
			}
			now, err := p.view.look(file)
			if err != nil {
				return "", "", fmt.Errorf("read %s: %w", file, err)
			}
			if now.kind == absent {
				continue
			}
			if now.masked() {
				return "", "", unitError("Unit file " + file + " is masked.")
			}
			text, err := p.view.read(file)
			return file, string(text), err
		}
	}
	return "", "", unitError("Unit file " + name + " does not exist.")
}

// links adds the links that enable and start units in an image. On a running machine, systemd
// creates these links.
func (p *planner) links() error {
	if !p.options.Image {
		return nil
	}
	for _, e := range p.enables {
		links, err := p.install(e)
		if err != nil {
			p.step(Step{Op: OpEnable, Target: e.unit, runtime: e.runtime, Problem: err.Error()})
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(links)) {
			p.addFile(desiredFile{path: name, kind: link, link: links[name], unit: e.unit})
		}
	}
	for _, u := range p.actions {
		p.startAtBoot(u)
	}
	return nil
}

// startAtBoot adds links that start a unit when an image boots. They replace the command "start",
// which is impossible in an image. The links follow the [Install] section of the unit. Without
// this section, multi-user.target starts the unit.
func (p *planner) startAtBoot(u Unit) {
	switch u.Command {
	case "start", "restart", "reload-or-restart":
	default:
		p.note("The command %q of unit %s is skipped: nothing runs in an image", u.Command, u.Name)
		return
	}
	file, _, err := p.findUnit(u.Name)
	if err != nil {
		p.note("Unit %s does not start when the image boots: %v", u.Name, err)
		return
	}
	links, err := p.install(enableRequest{unit: u.Name})
	if err != nil {
		p.note("Unit %s does not start when the image boots: %v", u.Name, err)
		return
	}
	maps.DeleteFunc(links, func(name, _ string) bool {
		return path.Base(name) != u.Name || isUnitDir(path.Dir(name)) // links of other units, and aliases
	})
	if len(links) == 0 {
		links = map[string]string{"/etc/systemd/system/multi-user.target.wants/" + u.Name: file}
	}
	for _, name := range slices.Sorted(maps.Keys(links)) {
		if _, ok := p.indexOf[name]; !ok {
			p.addFile(desiredFile{path: name, kind: link, link: links[name], unit: u.Name})
		}
	}
}

// enableUnits adds steps that enable units on a running machine. It skips units that are already
// enabled.
func (p *planner) enableUnits() error {
	if p.options.Image {
		return nil
	}
	for _, e := range p.enables {
		s := Step{Op: OpEnable, Target: e.unit, unit: e.unit, runtime: e.runtime}
		links, err := p.install(e)
		switch {
		case err != nil:
			s.Problem = err.Error()
		case len(links) == 0:
			p.note("Unit %s cannot be enabled: it has no [Install] section", e.unit)
			continue
		default:
			if all, err := p.allLinked(links); all || err != nil {
				if err != nil {
					return err
				}
				continue
			}
		}
		p.step(s)
	}
	return nil
}

func (p *planner) allLinked(links map[string]string) (bool, error) {
	for name := range links {
		now, err := p.view.look(name)
		if err != nil {
			return false, fmt.Errorf("read %s: %w", name, err)
		}
		if now.kind != link {
			return false, nil
		}
	}
	return true, nil
}

// disableUnits adds steps that disable units which an earlier run enabled and the Config does
// not enable.
func (p *planner) disableUnits() {
	for _, unit := range slices.Sorted(maps.Keys(p.before.Enabled)) {
		runtime := p.before.Enabled[unit] == "/run"
		if p.others.Enabled[unit] != "" {
			delete(p.plan.state.Enabled, unit)
			continue
		}
		if !slices.Contains(p.enables, enableRequest{unit, runtime}) {
			p.step(Step{Op: OpDisable, Target: unit, unit: unit, runtime: runtime})
		}
	}
}

// stopRemoved adds steps that stop services before their unit files are removed.
func (p *planner) stopRemoved(obsolete []Step) {
	if p.options.Image {
		return
	}
	for _, s := range obsolete {
		if s.unit == path.Base(s.Target) && path.Ext(s.unit) == ".service" && s.old.kind != link {
			p.step(Step{Op: OpCommand, Target: s.unit, unit: s.unit, command: "stop"})
		}
	}
}

// commands adds the steps that run after all files are written, in this order: reload the unit
// files, restart systemd-networkd if its files changed, run the commands of the units, restart
// other running services whose files changed, run the scripts.
func (p *planner) commands() error {
	if p.options.Image {
		if len(p.options.Scripts) > 0 {
			p.note("Scripts are skipped: nothing runs in an image")
		}
		return nil
	}
	var reload, networks bool
	stopped, touched := make(map[string]bool), make(map[string]bool)
	for _, s := range p.plan.Steps {
		switch {
		case s.Problem == "" && s.Target == updateConf && p.runsStrake():
			touched[strakeUnit] = true
		case s.Problem != "" || s.unit == "":
		case s.Op == OpCommand:
			stopped[s.Target] = true
		case s.Op != OpWrite && s.Op != OpRemove && s.Op != OpLink:
		case isNetwork(s.unit):
			networks = true
		default:
			if s.Op == OpWrite || s.Op == OpRemove && s.old.kind != link {
				touched[s.unit] = true
				reload = reload || isUnitFile(s.Target)
			}
		}
	}
	if reload {
		p.step(Step{Op: OpReload})
	}
	if networks {
		p.step(Step{Op: OpCommand, Target: networkd, command: "restart", changed: true})
	}
	named := make(map[string]bool)
	for _, u := range p.actions {
		named[u.Name] = true
		p.action(u, touched)
	}
	for _, unit := range slices.Sorted(maps.Keys(touched)) {
		// Do not restart the service that runs this program.
		if !named[unit] && !stopped[unit] && path.Ext(unit) == ".service" && !strings.Contains(unit, "cloudinit") && p.mayRun(unit) {
			p.step(Step{Op: OpCommand, Target: unit, unit: unit, command: "try-restart", changed: true})
		}
	}
	return p.scripts()
}

// action adds a step for the command of a unit. Commands other than "start" and "stop" can
// interrupt the unit, so they run only once per boot, and again if the unit's files change.
func (p *planner) action(u Unit, touched map[string]bool) {
	s := Step{Op: OpCommand, Target: u.Name, unit: u.Name, command: u.Command, changed: touched[u.Name]}
	if u.Name == "locksmithd.service" || u.Name == "update-engine.service" {
		s.changed = s.changed || slices.ContainsFunc(p.plan.Steps, func(s Step) bool { return s.Target == updateConf })
	}
	if u.Command != "start" && u.Command != "stop" && p.boot != "" {
		s.done, s.boot = u.Command+" "+u.Name, p.boot
		if !s.changed && p.before.Done[s.done] == p.boot {
			return
		}
	}
	p.step(s)
}

// mayRun reports whether a unit can be running: its unit file already exists, and the plan does
// not mask it.
func (p *planner) mayRun(unit string) bool {
	if _, _, err := p.findUnit(unit); err != nil {
		return false
	}
	for _, name := range []string{unit, template(unit)} {
		for _, dir := range unitDirs {
			if now, err := p.view.look(path.Join(dir, name)); name != "" && err == nil && now.kind != absent {
				return true
			}
		}
	}
	return false
}

// template returns the template of an instance: "a@.service" for "a@1.service". It returns ""
// if the unit is not an instance.
func template(name string) string { return unit.Name(name).Template() }

// scripts adds steps that run the scripts. planner.files has already added the script files.
func (p *planner) scripts() error {
	for _, script := range p.options.Scripts {
		p.step(Step{Op: OpScript, Target: p.scriptFile(script), unit: "coreos-cloudinit-" + hashDigits(script) + ".service"})
	}
	return nil
}

// scriptFile returns the path of a script.
func (p *planner) scriptFile(script string) string {
	return path.Join(p.options.Workspace, "scripts", hashDigits(script))
}

// install returns the links that "systemctl enable" creates for a unit, as a map from path to
// target. It reads the [Install] section of the unit.
func (p *planner) install(e enableRequest) (map[string]string, error) {
	links := make(map[string]string)
	return links, p.installInto(links, e, 0)
}

func (p *planner) installInto(links map[string]string, e enableRequest, depth int) error {
	file, text, err := p.findUnit(e.unit)
	if err != nil {
		return err
	}
	parsed, err := unit.Parse([]byte(text))
	if err != nil {
		return err
	}
	dir := unitDir(e.unit, e.runtime)
	name := unit.Name(e.unit)
	words := func(key string) []string {
		var all []string
		for _, value := range parsed.Values("Install", key) {
			for word := range strings.FieldsSeq(value) {
				all = append(all, name.Expand(word))
			}
		}
		return all
	}
	if d := words("DefaultInstance"); name.IsTemplate() && len(d) > 0 {
		name = unit.Name(strings.TrimSuffix(e.unit, name.Suffix()) + d[len(d)-1] + name.Suffix())
	}
	if !name.IsTemplate() {
		for _, by := range []struct{ key, suffix string }{
			{"WantedBy", ".wants"}, {"RequiredBy", ".requires"}, {"UpheldBy", ".upholds"},
		} {
			for _, target := range words(by.key) {
				links[path.Join(dir, target+by.suffix, string(name))] = file
			}
		}
	}
	for _, alias := range words("Alias") {
		links[path.Join(dir, alias)] = file
	}
	const deepest = 10 // limit for units that refer to each other with Also=
	for _, also := range words("Also") {
		if also != e.unit && depth < deepest {
			if err := p.installInto(links, enableRequest{also, e.runtime}, depth+1); err != nil {
				return err
			}
		}
	}
	return nil
}

// bootcmd is the text of the unit that runs Setup.BootCommands. It starts before all services
// with default dependencies.
const bootcmd = `[Unit]
Description=Boot commands of the cloud-config
DefaultDependencies=no
After=local-fs.target
Before=basic.target shutdown.target
Conflicts=shutdown.target

[Service]
Type=oneshot
RemainAfterExit=yes
Environment=HOME=/root
ExecStart=/bin/sh %s

[Install]
WantedBy=basic.target
`

// runcmd is the text of the unit that installs packages and runs Setup.Commands. This can take
// minutes, so Apply does not wait for the result.
const runcmd = `[Unit]
Description=Packages and commands of the cloud-config
Wants=network-online.target
After=network-online.target
ConditionPathExists=!%s

[Service]
Type=exec
RemainAfterExit=yes
KillMode=process
Environment=HOME=/root DEBIAN_FRONTEND=noninteractive
ExecStart=/bin/sh %s

[Install]
WantedBy=multi-user.target
`

// aptGet is the start of the setup script. It waits up to 10 minutes for the apt lock, because an
// automatic upgrade can hold the lock on the first boot.
const aptGet = `apt() {
	apt-get --assume-yes --quiet -o DPkg::Lock::Timeout=600 -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold "$@"
}
apt update || status=1
`

// bootCommands adds the unit that runs Setup.BootCommands. This unit is the first one in the
// plan.
func (p *planner) bootCommands() error {
	if len(p.config.Setup.BootCommands) == 0 {
		return nil
	}
	script := p.script("bootcmd", shellScript(p.config.Setup.BootCommands))
	return p.unit(Unit{Name: p.setupUnit("bootcmd"), Content: fmt.Sprintf(bootcmd, script), Enable: true, Command: "start"})
}

// setup adds the unit that installs packages and runs commands. The script of the unit has these
// steps:
//  1. install packages
//  2. write deferred files
//  3. create a marker file, which prevents another run
//  4. run the commands
//
// The marker file comes before the commands because a command can reboot the machine. Without
// the marker, it would reboot again and again. If the script stops before step 3, it runs again
// at the next boot.
func (p *planner) setup() error {
	s := p.config.Setup
	if !s.hasPackages() && len(s.Commands) == 0 {
		return nil
	}
	name := p.setupUnit("runcmd")
	var b strings.Builder
	b.WriteString("#!/bin/sh\nstatus=0\n")
	if s.hasPackages() {
		apt, err := p.view.look("/usr/bin/apt-get")
		if err != nil {
			return fmt.Errorf("find apt-get: %w", err)
		}
		if apt.kind == absent {
			p.step(Step{Op: OpCommand, Target: name, command: "start", Problem: "packages need apt-get, which this system does not have"})
		} else {
			b.WriteString(aptGet)
			if s.UpgradePackages {
				b.WriteString("apt dist-upgrade || status=1\n")
			}
			if len(s.Packages) > 0 { // if one package is unknown, apt-get installs none of them: then install them one by one
				all := shellWords(s.Packages)
				fmt.Fprintf(&b, "apt install %s || for package in %s; do apt install \"$package\" || status=1; done\n", all, all)
			}
		}
	}
	identity := b.String() // must stay the same in all versions, or the commands run again
	for _, f := range p.deferred {
		staged, command := p.deferredFile(f)
		if identity += command; f.Append {
			command = appendOnce(f, staged, command)
		}
		b.WriteString(command)
	}
	commands := ""
	if len(s.Commands) > 0 {
		commands = p.script("runcmd", shellScript(s.Commands))
	}
	done := path.Join(p.options.Workspace, "done", hashDigits(identity+shellScript(s.Commands)))
	fmt.Fprintf(&b, "mkdir -p %s && : >%s && sync\n", path.Dir(done), done)
	if commands != "" {
		fmt.Fprintf(&b, "/bin/sh %s || status=1\n", commands)
	}
	b.WriteString("exit $status\n")
	u := Unit{Name: name, Content: fmt.Sprintf(runcmd, done, p.script("setup", b.String())), Enable: true, Command: "start"}
	if marker, err := p.view.look(done); err == nil && marker.kind != absent {
		u.Command = ""
	}
	return p.unit(u)
}

// deferredFile plans a file that is written after the packages are installed. It stages the content
// in the workspace, and returns that path and the shell command that copies it to its final path.
func (p *planner) deferredFile(f File) (kept, command string) {
	kept = path.Join(p.options.Workspace, "scripts", "file-"+hashDigits(f.Path+"\x00"+f.Content))
	p.addFile(desiredFile{path: kept, kind: regular, file: File{Content: f.Content, Mode: 0o600}})
	if f.Append {
		return kept, fmt.Sprintf("cat %s >>%s || status=1\n", kept, shellWord(f.Path))
	}
	user, group, _ := strings.Cut(f.Owner, ":")
	return kept, fmt.Sprintf("install -D -m %04o -o %s -g %s %s %s || status=1\n",
		f.Mode, shellWord(cmp.Or(user, "root")), shellWord(cmp.Or(group, "root")), kept, shellWord(f.Path))
}

// appendOnce wraps the shell command that appends a staged file, so that the result is that of appended.
// The dots keep the shell from removing final newlines.
func appendOnce(f File, staged, command string) string {
	target := shellWord(f.Path)
	var before, after string // what must surround the content
	if strings.IndexAny(f.Content, " \t\n") != 0 {
		before, command = "echo; ", fmt.Sprintf(`[ -z "$(tail -c 1 %s 2>/dev/null)" ] || echo >>%[1]s; %s`, target, command)
	}
	if !strings.HasSuffix(f.Content, "\n") {
		after = "[[:space:]]"
	}
	return fmt.Sprintf(`new=$(%scat %s; echo .)
case $(%[1]scat %[3]s 2>/dev/null; echo ' .') in
*"${new%%.}"%s*) ;;
*) %sesac
`, before, staged, target, after, command)
}

// script adds a script to the workspace and returns its path.
func (p *planner) script(kind, text string) string {
	name := path.Join(p.options.Workspace, "scripts", kind+"-"+hashDigits(p.options.Name))
	p.addFile(desiredFile{path: name, kind: regular, file: File{Content: text, Mode: 0o700}})
	return name
}

// setupUnit returns the name of the unit for bootcmd or runcmd. Each configuration of the machine
// has its own units.
func (p *planner) setupUnit(kind string) string {
	return "coreos-cloudinit-" + kind + "-" + hashDigits(p.options.Name) + ".service"
}

func shellScript(lines []string) string {
	return "#!/bin/sh\n" + strings.Join(lines, "\n") + "\n"
}

// shellWord quotes an argument for the shell.
func shellWord(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }

func shellWords(words []string) string {
	quoted := make([]string, len(words))
	for i, word := range words {
		quoted[i] = shellWord(word)
	}
	return strings.Join(quoted, " ")
}
