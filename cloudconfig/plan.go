package cloudconfig

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
)

// Plan is the list of steps that [Apply] runs to bring a machine or an image into the state that
// a Config describes. It contains only the differences. The plan for an up-to-date machine
// contains only scripts, and commands that start or stop units. So a second run changes no files
// and no users, but it can start a unit that has stopped.
//
//   - Files are compared by content, permissions and owner.
//   - An active service is restarted if its unit file, drop-ins or options change.
//   - Commands such as restart run once per boot, and again if the files of the unit change.
//   - The new SSH keys of a user replace the keys in the old version of the configuration.
//
// The steps have this order:
//
//  1. host name
//  2. users with groups and passwords, then their SSH keys
//  3. with Options.Prune: stop and disable obsolete units
//  4. write_files, /etc/oem-release, update.conf, /etc/hosts, /etc/environment
//  5. unit files, drop-ins and masks
//  6. removal of obsolete files
//  7. enable units, reload systemd, restart systemd-networkd
//  8. unit commands, in the order of the units
//  9. scripts
type Plan struct {
	// Steps are in the order of execution.
	Steps []Step
	// Notes explain which parts of the Config are skipped, and which files of the machine are
	// kept. Examples are units without a name, and files that were modified by hand.
	Notes []string

	stateFile string
	state     *state // recorded state before the first step
	damaged   bool   // the state file is invalid; Apply renames it
}

// Step is one change.
type Step struct {
	Op Op
	// Target is the object to change: a path, user, group, unit or host name.
	Target string
	// Problem is the reason why the step cannot be executed. Apply reports it as an error of
	// the step and continues.
	Problem string

	unit string // unit to which the file or link at Target belongs, if any

	// These fields are for OpWrite, OpLink and OpRemove.
	file  *File  // the new file
	link  string // target of the new link
	old   entry  // the existing file or link
	made  bool   // Apply created the file, now or earlier; for OpUser: false to disable the user
	owned bool   // record the file, so that a later run can remove it

	// For OpKeys: the new content of one SSH key set of the user in Step.Target. Without keys, the
	// set is removed.
	keySet   string
	keys     []string
	keysFrom string // URL of the keys, or empty

	// These fields are for OpHostname, OpGroup, OpUser and OpPassword: a program and its input.
	argv  []string
	stdin string

	// For OpCommand. If the unit is active and the plan changes its files, "start" becomes
	// "restart".
	command string // as in Unit.Command
	changed bool   // files of the unit change

	runtime bool // for OpEnable and OpDisable: use /run instead of /etc

	// For steps that must not run twice: the key and the value that Apply records in state.Done
	// after the step. For other steps the key is empty.
	done string
	boot string // boot ID of the kernel; for OpPassword: the hash
}

// Op is the type of a step.
type Op string

// The types of steps.
const (
	OpPlan     Op = "plan"     // part of the Config that could not be planned, see Problem
	OpHostname Op = "hostname" // set the host name
	OpGroup    Op = "group"    // create a group
	OpUser     Op = "user"     // create, change or disable a user
	OpHome     Op = "home"     // create or complete a home directory
	OpPassword Op = "password" // set the password of a user
	OpKeys     Op = "keys"     // replace SSH keys of a user
	OpWrite    Op = "write"    // write a file
	OpLink     Op = "link"     // create a symbolic link
	OpRemove   Op = "remove"   // remove a file or link
	OpEnable   Op = "enable"   // enable a unit
	OpDisable  Op = "disable"  // disable a unit
	OpReload   Op = "reload"   // reload all unit files (systemctl daemon-reload)
	OpCommand  Op = "command"  // start, stop or restart a unit
	OpScript   Op = "script"   // run a script from the user-data
)

// Options are settings for [NewPlan]. The zero value is right for a running machine.
type Options struct {
	// Addresses are written to /etc/environment. Unknown addresses are omitted.
	Addresses Addresses
	// Units are added after the units of the Config.
	Units []Unit
	// Scripts are the texts of shell scripts. They run after all other steps.
	Scripts []string
	// Image must be true if the root is an image, not a running machine. Then everything is
	// prepared for the first boot: the host name is in /etc/hostname, runtime units and service
	// options are below /etc instead of /run, and links start the units that are enabled or have
	// the command start. Commands and scripts that cannot run in an image are listed in Notes.
	Image bool
	// DefaultUser is the user called "default" in a cloud-config. It gets the keys in
	// Config.SSHAuthorizedKeys. It is created if it does not exist. If DefaultUser is empty,
	// NewPlan searches for the users core, debian, ubuntu, admin, ec2-user, fedora, centos, rocky
	// and almalinux, and uses the first that exists. If none exists, it uses core.
	DefaultUser string
	// KeySet is the name of the SSH key set. The default is coreos-cloudinit.
	KeySet string
	// Workspace is the directory for scripts and state files. The default is
	// /var/lib/coreos-cloudinit.
	Workspace string
	// Name identifies the configuration if a machine has several, for example one from the
	// platform and one from the user. A configuration removes only files, units and users that it
	// created itself. The default is "default".
	Name string
	// Prune removes unmodified files, links, masks, enabled units and keys that an earlier version
	// of the configuration created and the Config no longer contains. It disables such users
	// instead of removing them. To keep the machine reachable, it keeps all users and keys if the
	// Config gives no user a key or a password, or if Apply fails to set one of them.
	//
	// Prune is off by default, as in coreos-cloudinit 1.x. Otherwise a shorter configuration could
	// remove the network or the users of a machine.
	Prune bool
	// Keep must be true if the Config is incomplete, for example because the user-data could
	// not be fetched. Then nothing is removed and no key is replaced. Keep overrides Prune.
	Keep bool
}

// NewPlan compares a Config with the file system of a machine or image. It changes nothing. To
// see symbolic links, root must implement [fs.ReadLinkFS], as [os.Root.FS] does.
//
// NewPlan returns an error only if it cannot read the users. Other problems become steps with a
// Problem. If the state file is invalid, NewPlan acts as if Keep were set.
func NewPlan(c *Config, root fs.FS, o Options) (*Plan, error) {
	o.Name = cmp.Or(o.Name, "default")
	o.KeySet = cmp.Or(o.KeySet, "coreos-cloudinit")
	o.Workspace = path.Join("/", cmp.Or(o.Workspace, "/var/lib/coreos-cloudinit"))
	p := &planner{
		config: c, options: o, view: fsView{root},
		plan:    &Plan{stateFile: stateFile(o.Workspace, o.Name)},
		indexOf: make(map[string]int),
	}
	p.states()
	p.strakeSettings()
	p.skipSeparateDaemons()
	var err error
	if p.accounts, err = p.view.accounts(); err != nil {
		return nil, fmt.Errorf("read users and groups: %w", err)
	}
	if boot, err := p.view.read("/proc/sys/kernel/random/boot_id"); err == nil {
		p.boot = strings.TrimSpace(string(boot))
	}
	for _, part := range []struct {
		name string
		plan func() error
	}{
		{"host name", p.hostname},
		{"time zone", p.timezone},
		{"users", p.users},
		{"files", p.files},
		{"units", p.units},
		{"changes", p.compare},
		{"commands", p.commands},
	} {
		if err := part.plan(); err != nil {
			p.step(Step{Op: OpPlan, Target: part.name, Problem: err.Error()})
			p.options.Keep = true // the Config is only partly planned: remove nothing
		}
	}
	p.protectStrake()
	return p.plan, nil
}

// planner creates one plan. Its methods run in this order:
//
//	hostname, users -> steps
//	files, units    -> desired files and links
//	compare         -> steps: stop removed services, write, remove, enable, reload
//	commands        -> steps
type planner struct {
	config  *Config
	options Options
	view    fsView
	plan    *Plan
	before  *state // state of earlier runs of this configuration
	others  *state // merged states of all other configurations
	accounts
	boot string

	desired []desiredFile  // in order of execution; a later entry for a path replaces an earlier one
	indexOf map[string]int // path -> index in desired
	enables []enableRequest
	// deferred are files to write after the packages are installed.
	deferred []File
	actions  []Unit // unit commands to run; only Name and Command are used
}

// desiredFile is the desired state of a path: a file, a link or nothing.
type desiredFile struct {
	path    string // empty if a later entry replaced this one
	kind    entryKind
	file    File
	link    string
	unit    string
	keep    bool // never remove the file: other programs also write to it
	problem string
}

func (p *planner) note(format string, args ...any) {
	p.plan.Notes = append(p.plan.Notes, fmt.Sprintf(format, args...))
}

func (p *planner) step(s Step) { p.plan.Steps = append(p.plan.Steps, s) }

// states reads the state files. If one of them is invalid, the plan removes nothing.
func (p *planner) states() {
	var err error
	if p.before, err = readState(p.view, p.plan.stateFile); err != nil {
		p.note("The state file is invalid and will be renamed; nothing is removed: %v", err)
		p.plan.damaged, p.options.Keep = true, true
		p.before = (&state{Version: stateVersion}).clone()
	}
	p.plan.state = p.before.clone()
	if p.others, err = otherStates(p.view, p.plan.stateFile); err != nil {
		p.note("The state file of another configuration is invalid; nothing is removed: %v", err)
		p.options.Keep = true
	}
}

// prune reports whether to remove objects that the Config no longer contains.
func (p *planner) prune() bool { return p.options.Prune && !p.options.Keep }

// hostname adds the change of the host name to the plan.
func (p *planner) hostname() error {
	name := p.config.Hostname
	if name == "" {
		return nil
	}
	if p.options.Image {
		p.addFile(desiredFile{path: "/etc/hostname", kind: regular, file: File{Content: name + "\n", Mode: defaultMode}})
		return nil
	}
	if p.currentHostname() != name {
		p.step(Step{Op: OpHostname, Target: name, argv: []string{"hostnamectl", "set-hostname", "--", name}})
	}
	return nil
}

// currentHostname returns the current host name, or "" if there is none.
func (p *planner) currentHostname() string {
	for _, file := range []string{"/etc/hostname", "/proc/sys/kernel/hostname"} {
		if text, err := p.view.read(file); err == nil {
			return strings.TrimSpace(string(text))
		}
	}
	return ""
}

// addFile adds a desired file. It replaces an earlier desired file with the same path.
func (p *planner) addFile(w desiredFile) {
	w.path = p.persistentPath(path.Join("/", w.path))
	w.unit = cmp.Or(w.unit, unitOf(w.path))
	w.file.Path = w.path
	if i, ok := p.indexOf[w.path]; ok {
		p.desired[i].path = ""
	}
	p.indexOf[w.path] = len(p.desired)
	p.desired = append(p.desired, w)
}

// persistentPath returns the path for a systemd file. In an image it replaces /run with /etc,
// because /run is empty after a boot.
func (p *planner) persistentPath(name string) string {
	if rest, ok := strings.CutPrefix(name, "/run/systemd/"); ok && p.options.Image {
		return "/etc/systemd/" + rest
	}
	return name
}

// plannedContent returns the content that a file has after the plan is applied.
func (p *planner) plannedContent(name string) ([]byte, error) {
	if i, ok := p.indexOf[name]; ok && p.desired[i].kind == regular {
		return []byte(p.desired[i].file.Content), nil
	}
	return p.view.read(name)
}

// compare adds the steps that create the desired files and remove obsolete ones.
func (p *planner) compare() error {
	var steps []Step
	for _, w := range p.desired {
		if w.path == "" {
			continue
		}
		if step := p.difference(w); step != nil {
			steps = append(steps, *step)
		}
	}
	var obsolete []Step
	if p.prune() {
		obsolete = p.obsoleteFiles()
		p.stopRemoved(obsolete)
		p.disableUnits()
	}
	for _, s := range slices.Concat(steps, obsolete) {
		p.step(s)
	}
	return p.enableUnits()
}

// difference returns the step that creates a desired file, or nil if the file is up to date.
func (p *planner) difference(w desiredFile) *Step {
	s := Step{Target: w.path, unit: w.unit, link: w.link, Problem: w.problem, owned: !w.keep}
	now, err := p.view.look(w.path)
	if err != nil && w.problem == "" {
		s.Problem = err.Error()
	}
	switch now.kind {
	case regular, link:
		s.old = now
	case other:
		if w.kind != absent && w.problem == "" {
			s.Problem = "it is a directory or a device"
		}
	}
	was, known := p.before.Files[w.path]
	s.made = now.kind == absent || known && was.Made
	switch w.kind {
	case absent:
		s.Op = OpRemove
		if now.kind != link && now.kind != regular && err == nil {
			return nil
		}
	case link:
		s.Op = OpLink
		if now.kind == link && now.content == w.link && w.problem == "" {
			return nil
		}
	default:
		s.Op, s.file = OpWrite, &w.file
		if w.problem == "" && now.kind == regular && !now.large && now.content == w.file.Content && now.mode == w.file.Mode &&
			p.sameOwner(now, w.file.Owner, was.Owner) {
			if !known && s.owned { // record it, so that no other configuration removes it
				p.plan.state.Files[w.path] = fileState{SHA256: hashOf(now.content), Owner: w.file.Owner}
			}
			return nil
		}
	}
	return &s
}

// sameOwner reports whether a file has the desired owner. If the Config names no owner but an
// earlier run set one, it returns false, so that the plan resets the owner.
func (p *planner) sameOwner(now entry, owner, before string) bool {
	if owner == "" {
		return before == ""
	}
	uid, gid, err := p.owner(owner)
	return err == nil && (uid < 0 || uid == now.uid) && (gid < 0 || gid == now.gid)
}

// obsoleteFiles returns steps that remove files and links which earlier runs created and the
// Config no longer contains.
func (p *planner) obsoleteFiles() []Step {
	var steps []Step
	wanted := p.resolvedPaths()
	for _, name := range slices.Sorted(maps.Keys(p.before.Files)) {
		if _, ok := p.indexOf[name]; ok {
			continue
		}
		if _, ok := p.others.Files[name]; ok {
			delete(p.plan.state.Files, name)
			continue
		}
		was := p.before.Files[name]
		if other, ok := wanted[p.resolvedPath(name)]; ok { // the Config contains the same file under another path
			p.plan.state.Files[other] = was
			delete(p.plan.state.Files, name)
			continue
		}
		now, err := p.view.look(name)
		switch {
		case err != nil:
			p.note("Keeping %s: %v", name, err)
			continue
		case p.view.isHalfRemoved(name):
			steps = append(steps, Step{Op: OpRemove, Target: name, unit: unitOf(name), owned: true, old: now})
			continue
		case now.kind == absent:
		case now.kind != regular || now.large || hashOf(now.content) != was.SHA256:
			p.note("Keeping %s: it was modified", name)
		case !was.Made:
			p.note("Keeping %s: it existed before the first run", name)
		default:
			steps = append(steps, Step{
				Op: OpRemove, Target: name, unit: unitOf(name), owned: true,
				old: now,
			})
			continue
		}
		delete(p.plan.state.Files, name)
	}
	for _, name := range slices.Sorted(maps.Keys(p.before.Links)) {
		if _, ok := p.indexOf[name]; ok {
			continue
		}
		now, err := p.view.look(name)
		isOurs := err == nil && now.kind == link && now.content == p.before.Links[name]
		if _, ok := p.others.Links[name]; ok || !isOurs && !p.view.isHalfRemoved(name) {
			delete(p.plan.state.Links, name)
			continue
		}
		steps = append(steps, Step{Op: OpRemove, Target: name, unit: unitOf(name), owned: true, old: now})
	}
	return steps
}

// resolvedPath follows symbolic links in a path. Two paths with the same result are the same
// file.
func (p *planner) resolvedPath(name string) string {
	at, err := p.view.resolve(name, false)
	if err != nil {
		return name
	}
	return at
}

// resolvedPaths returns a map from resolved paths to the paths of the desired files.
func (p *planner) resolvedPaths() map[string]string {
	places := make(map[string]string)
	for name := range p.indexOf {
		places[p.resolvedPath(name)] = name
	}
	return places
}

// unitOf returns the unit of a unit file, drop-in or environment file. It returns "" for other
// files.
func unitOf(name string) string {
	switch name {
	case flannelOptions:
		return "flanneld.service"
	}
	dir, base := path.Split(name)
	dir = path.Clean(dir)
	if isUnitDir(dir) {
		return base
	}
	if unit, ok := strings.CutSuffix(path.Base(dir), ".d"); ok && isUnitDir(path.Dir(dir)) && strings.HasSuffix(base, ".conf") {
		return unit
	}
	return ""
}

// isUnitFile reports whether systemd reads the file.
func isUnitFile(name string) bool { return name != flannelOptions && unitOf(name) != "" }

func isUnitDir(dir string) bool {
	return slices.Contains(unitDirs, dir) || isNetworkDir(dir)
}

func isNetworkDir(dir string) bool {
	return strings.HasSuffix(dir, "/systemd/network") && slices.Contains(unitDirs, strings.TrimSuffix(dir, "network")+"system")
}

// unitDirs are the directories of unit files. If several directories contain a unit, the first one
// is used, as in systemd.
var unitDirs = []string{
	"/etc/systemd/system", "/etc/systemd/system.attached", "/run/systemd/system",
	"/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system",
}
