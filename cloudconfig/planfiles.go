package cloudconfig

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
)

const (
	flannelOptions  = "/run/flannel/options.env"
	updateConf      = "/etc/coreos/update.conf"
	updateDefaults  = "/usr/share/coreos/update.conf"
	environmentFile = "/etc/environment"
	hostsFile       = "/etc/hosts"
	oemRelease      = "/etc/oem-release"
)

// files adds all desired files to the plan, except unit files.
func (p *planner) files() error {
	for _, f := range p.config.WriteFiles {
		if f.Defer && p.config.Setup.hasPackages() {
			p.deferred = append(p.deferred, f)
		} else if err := p.file(f); err != nil {
			return err
		}
		if p.options.Image && strings.HasPrefix(p.resolvedPath(p.persistentPath(f.Path)), "run/") {
			p.note("%s is lost: /run is empty when the image boots", f.Path)
		}
	}
	if p.config.CoreOS.OEM.ID != "" {
		p.addFile(desiredFile{path: oemRelease, kind: regular, file: File{Content: p.config.CoreOS.OEM.text(), Mode: defaultMode}})
	}
	if err := p.updateFile(); err != nil {
		return err
	}
	if err := p.hosts(); err != nil {
		return err
	}
	if err := p.sshd(); err != nil {
		return err
	}
	for _, f := range p.config.Dropins() {
		if f.Path == flannelOptions && !p.options.Image {
			p.addFile(desiredFile{path: f.Path, kind: regular, file: f})
		}
	}
	if !p.options.Image {
		for _, script := range p.options.Scripts {
			p.addFile(desiredFile{path: p.scriptFile(script), kind: regular, file: File{Content: script, Mode: 0o744}})
		}
	}
	return p.environment()
}

// file adds the desired file for one item of write_files.
func (p *planner) file(f File) error {
	if !f.Append {
		p.addFile(desiredFile{path: f.Path, kind: regular, file: f})
		return nil
	}
	w := desiredFile{path: f.Path, kind: regular, file: f}
	if _, ok := p.indexOf[f.Path]; !ok { // no earlier item writes this path, so it can be a link
		at, err := p.view.resolve(f.Path, true)
		if err != nil {
			return fmt.Errorf("append to %s: %w", f.Path, err)
		}
		w.path = "/" + at
	}
	var text string
	if i, ok := p.indexOf[w.path]; ok && p.desired[i].kind == regular { // append to the content of an earlier item
		w = p.desired[i]
		text = w.file.Content
	} else {
		now, err := p.view.look(w.path)
		if err != nil {
			return fmt.Errorf("append to %s: %w", f.Path, err)
		}
		if now.large {
			w.problem = "the file is too large to append to"
		}
		text = now.content
		w.keep = now.kind != absent && !p.before.Files[w.path].Made
		w.file.Mode = cmp.Or(f.Mode, now.mode, defaultModeOf(f.Path))
		if f.Owner == "" && now.kind == regular && now.uid >= 0 {
			w.file.Owner = fmt.Sprintf("%d:%d", now.uid, now.gid)
		}
	}
	w.file.Append = false
	w.file.Content = appended(text, f.Content)
	p.addFile(w)
	return nil
}

// appended returns text + content, or only text if it already contains these lines, so that a
// second run adds nothing. The addition starts on a new line, unless it begins with white space.
func appended(text, content string) string {
	const blanks = " \t\n"
	begins := content != "" && strings.ContainsRune(blanks, rune(content[0]))
	for from := 0; from <= len(text); {
		i := strings.Index(text[from:], content)
		if i < 0 {
			break
		}
		i += from
		end := i + len(content)
		if (begins || i == 0 || text[i-1] == '\n') && (end == len(text) || strings.HasSuffix(content, "\n") || strings.ContainsRune(blanks, rune(text[end]))) {
			return text
		}
		from = i + 1
	}
	if text != "" && !begins && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	return text + content
}

// text returns the content of /etc/oem-release. It has a line for each field, even if the field
// is empty.
func (o OEM) text() string {
	return fmt.Sprintf("ID=%s\nVERSION_ID=%s\nNAME=%s\nHOME_URL=%s\nBUG_REPORT_URL=%s\n",
		o.ID, o.VersionID, strconv.Quote(o.Name), strconv.Quote(o.HomeURL), strconv.Quote(o.BugReportURL))
}

// sshd adds the sshd config file that allows or forbids password logins. Its name sorts before the
// files of images and cloud-init, because sshd uses the first value that it reads.
func (p *planner) sshd() error {
	if p.config.SSHPasswords == "" {
		return nil
	}
	w := desiredFile{
		path: "/etc/ssh/sshd_config.d/10-coreos-cloudinit.conf", kind: regular, unit: "sshd.service",
		file: File{Content: "PasswordAuthentication " + p.config.SSHPasswords + "\n", Mode: defaultMode},
	}
	if _, _, err := p.findUnit("ssh.service"); err == nil { // on Debian
		w.unit = "ssh.service"
	}
	text, err := p.view.read("/etc/ssh/sshd_config")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the configuration of sshd: %w", err)
	}
	if err == nil && !sshdIncludes.Match(text) {
		w.problem = "/etc/ssh/sshd_config does not include the files of /etc/ssh/sshd_config.d"
	}
	p.addFile(w)
	return nil
}

var sshdIncludes = regexp.MustCompile(`(?mi)^\s*include\s+"?/etc/ssh/sshd_config\.d/`)

// hosts adds the desired content of /etc/hosts.
func (p *planner) hosts() error {
	const localhost = "127.0.0.1 localhost\n::1 localhost\n"
	name := cmp.Or(p.config.Hostname, p.currentHostname(), "localhost")
	w := desiredFile{path: hostsFile, kind: regular, file: File{Content: localhost, Mode: defaultMode}}
	switch p.config.ManageEtcHosts {
	case "":
		return nil
	case "localhost":
		if name != "localhost" {
			w.file.Content += "127.0.0.1 " + name + "\n"
		}
	default:
		text, err := p.plannedContent(hostsFile)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("read %s: %w", hostsFile, err)
		}
		w.file.Content = cmp.Or(string(text), localhost)
		if name != "localhost" {
			short, _, _ := strings.Cut(name, ".")
			w.file.Content = hostsWith([]string{p.config.FQDN, name, short}, w.file.Content)
		}
		w.keep = err == nil && !p.before.Files[hostsFile].Made
	}
	p.addFile(w)
	return nil
}

// hostsWith adds a line with the host names to the text of /etc/hosts. It uses the address
// 127.0.1.1, as Debian does, and keeps all other lines.
func hostsWith(names []string, text string) string {
	const address = "127.0.1.1"
	line := address
	for i, name := range names {
		if name != "" && !slices.Contains(names[:i], name) {
			line += " " + name
		}
	}
	if strings.Contains("\n"+text, "\n"+line+"\n") {
		return text
	}
	var b strings.Builder
	for old := range strings.Lines(text) {
		if fields := strings.Fields(old); len(fields) > 0 && fields[0] == address {
			continue
		}
		b.WriteString(strings.TrimSuffix(old, "\n") + "\n")
	}
	return b.String() + line + "\n"
}

// lines returns the variables of /etc/coreos/update.conf in their order.
func (u Update) lines() Environment {
	var env Environment
	for _, v := range []Variable{{"GROUP", u.Group}, {"REBOOT_STRATEGY", u.RebootStrategy}, {"SERVER", u.Server}} {
		if v.Value != "" {
			env = append(env, v)
		}
	}
	return env
}

// updateFile adds /etc/coreos/update.conf to the plan. It sets the options of coreos.update in a
// base text, which is the first of these files that exists:
//  1. update.conf in write_files
//  2. update.conf on the machine, unless an earlier run created it and it is unmodified
//  3. the default file in /usr/share
//
// If none exists, the base text is empty.
func (p *planner) updateFile() error {
	env := p.config.CoreOS.Update.lines()
	if len(env) == 0 {
		return nil
	}
	file := File{Mode: defaultMode}
	if i, ok := p.indexOf[updateConf]; ok {
		file = p.desired[i].file
	}
	base, err := p.plannedContent(updateConf)
	was := p.before.Files[updateConf]
	if _, ok := p.indexOf[updateConf]; !ok && err == nil && was.Made && hashOf(string(base)) == was.SHA256 {
		err = fs.ErrNotExist // start from the defaults, so that obsolete options disappear
	}
	if errors.Is(err, fs.ErrNotExist) {
		base, err = p.view.read(updateDefaults)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read %s: %w", updateConf, err)
	}
	file.Content = setVariables(string(base), env)
	p.addFile(desiredFile{path: updateConf, kind: regular, file: file})
	return nil
}

// environment adds the desired content of /etc/environment, with the addresses of the machine. If
// write_files contains this file, environment does nothing.
func (p *planner) environment() error {
	env := p.options.Addresses.Environment()
	if _, ok := p.indexOf[environmentFile]; ok || len(env) == 0 {
		return nil
	}
	now, err := p.view.look(environmentFile)
	if err != nil {
		return fmt.Errorf("read %s: %w", environmentFile, err)
	}
	text, err := p.view.read(environmentFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read %s: %w", environmentFile, err)
	}
	file := File{Content: setVariables(string(text), env), Mode: defaultMode}
	if now.kind == regular {
		file.Mode = now.mode
	}
	if file.Content == string(text) {
		return nil
	}
	p.addFile(desiredFile{path: environmentFile, kind: regular, file: file, keep: true})
	return nil
}

// assignment matches a line that sets a variable.
var assignment = regexp.MustCompile(`^[ \t]*(?:export[ \t]+)?([A-Za-z_][A-Za-z0-9_]*)=`)

// setVariables sets variables in a text with one assignment per line. If several lines set a
// variable, it replaces the last one and removes the others. It adds missing variables at the
// end, keeps all other lines, and converts CRLF to LF. It removes a byte order mark.
func setVariables(text string, env Environment) string {
	text = string(userdata.TrimBOM([]byte(text)))
	lines := strings.Split(strings.TrimSuffix(strings.ReplaceAll(text, "\r\n", "\n"), "\n"), "\n")
	if text == "" {
		lines = nil
	}
	last := make(map[string]int)
	for i, line := range lines {
		if m := assignment.FindStringSubmatch(line); m != nil {
			last[m[1]] = i
		}
	}
	var b strings.Builder
	for i, line := range lines {
		if m := assignment.FindStringSubmatch(line); m != nil {
			if value := env.Lookup(m[1]); value != "" {
				if last[m[1]] != i {
					continue
				}
				line = m[1] + "=" + value
			}
		}
		b.WriteString(line + "\n")
	}
	for _, v := range env {
		if _, ok := last[v.Name]; !ok {
			b.WriteString(v.Name + "=" + v.Value + "\n")
		}
	}
	return b.String()
}
