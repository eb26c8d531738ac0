package cloudconfig

import (
	"errors"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/unit"
)

// This file has the section "strake". The plan does not start or join the cluster itself, because that
// can take days. It writes the section to enrollFile, and starts enrollUnit, which runs "strake enroll".
const (
	enrollUnit = "strake-enroll.service"
	enrollFile = "/var/lib/strake-enroll/cloud-config.yaml"
	// placeholderDir hides the units of the separate daemons. strake replaces the files there with its own.
	placeholderDir = "/etc/systemd/system.attached"
)

// enrollText has Type=exec, so that the boot does not wait for the cluster. It is not ordered after
// network-online.target, which knows nothing of a network that the same Config sets up: the program retries.
const enrollText = `[Unit]
Description=Start or join the strake cluster of the cloud-config
Wants=network-online.target
After=dbus.socket network.target

[Service]
Type=exec
ExecStart=%s enroll ` + enrollFile + `
Restart=on-abnormal
RestartSec=5

[Install]
WantedBy=multi-user.target
`

// placeholderText makes a unit with Requires=etcd2.service wait for the cluster. The loop is an
// ExecCondition=, because systemd skips the rest of a list of commands if the file changes meanwhile,
// and drop-ins add to ExecStartPre=.
const placeholderText = strakeHeader + ` It replaces this file when the machine enters its cluster.
[Unit]
Description=Old name of a part of strake.service
Wants=` + enrollUnit + `
After=` + enrollUnit + `
StartLimitIntervalSec=0

[Service]
ExecCondition=/bin/sh -c 'while systemctl --quiet is-active ` + enrollUnit + `; do sleep 1; done'
ExecStartPre=systemctl --quiet is-active strake.service
ExecStart=true
RemainAfterExit=yes
TimeoutStartSec=infinity
`

var (
	// placeholders lacks locksmithd.service: an image enables it, so its placeholder would delay the boot.
	placeholders    = []string{"etcd.service", "etcd2.service", "fleet.service", "flanneld.service"}
	separateDaemons = slices.Concat(placeholders, []string{"locksmithd.service", "fleet.socket"})

	validMachineName     = regexp.MustCompile(`^[\w.-]+$`)
	validHostName        = regexp.MustCompile(`^([\w-]+\.)*[\w-]*[A-Za-z][\w-]*\.?$`)
	validAddressVariable = regexp.MustCompile(`^\$(public|private)_ipv[46]$`)
)

// strakeSection returns the target for the section. A machine cannot undo what the section says, so any
// mistake is an error, and omits the whole section. No message quotes a value, which may be a token.
func strakeSection(s *Strake) target {
	inner := section([]field{
		{key: "up", to: flag(&s.Up)},
		{key: "join_key", to: text(&s.JoinKey), check: func(text string) error { _, err := jointoken.ParseKey(text); return err }},
		{key: "peers", to: hosts(&s.Peers)},
		{key: "join", to: hosts(&s.Join)},
		{key: "token", to: text(&s.Token), check: func(text string) error { _, err := jointoken.Parse(text); return err }},
		{key: "witness", to: flag(&s.Witness)},
		{key: "name", to: text(&s.Name), check: checkMachineName},
		{key: "address", to: text(&s.Address), check: checkAddress},
		{key: "advertise_address", to: text(&s.AdvertiseAddress), check: checkAddress},
	})
	return target{typeName: inner.typeName, encode: inner.encode, decode: func(d *decoder, at location) bool {
		rejected, warned, repeated := len(d.rejected), len(d.entries[ruleStructure]), d.strakeAt.line > 0
		d.strakeAt = location{path: at.path, line: at.line, column: at.column}
		switch isMapping := inner.decode(d, at); {
		case repeated:
			d.reject(ruleValues, d.strakeAt, "the section appears twice")
		case len(d.rejected) > rejected:
		case !isMapping:
			d.reject(ruleValues, d.strakeAt, `want "up: true", or join and token, on indented lines below it`)
		case len(d.entries[ruleStructure]) > warned:
			first := d.entries[ruleStructure][warned]
			d.reject(ruleValues, location{path: at.path, line: first.Line, column: first.Column}, "an unknown key or a wrong type disables the section")
		case s.check() != nil:
			d.reject(ruleValues, d.strakeAt, s.check().Error())
		default:
			return true
		}
		*s = Strake{}
		return true
	}}
}

func (s Strake) check() error {
	switch {
	case s.Up && (len(s.Join) > 0 || s.Token != ""):
		return errors.New("up excludes join and token")
	case s.Up && s.Witness:
		return errors.New("a witness can only join a cluster")
	case s.Up:
		return nil
	case len(s.Join) == 0 || s.Token == "":
		return errors.New(`want "up: true", or both join and token`)
	case s.JoinKey != "" || len(s.Peers) > 0:
		return errors.New("join-key and peers need up")
	}
	return nil
}

// hosts returns a target for IP addresses and host names.
func hosts(to *[]string) target {
	t := names(to)
	return target{typeName: t.typeName, encode: t.encode, decode: func(d *decoder, at location) bool {
		ok := t.decode(d, at)
		if slices.ContainsFunc(*to, func(host string) bool { return checkAddress(host) != nil && !isHostName(host) }) {
			d.reject(ruleValues, at, "want IP addresses or host names, without a port or a token")
		}
		return ok
	}}
}

func isHostName(text string) bool { return validHostName.MatchString(text) && !jointoken.IsIn(text) }

func checkAddress(text string) error {
	if a, err := netip.ParseAddr(text); (err != nil || a.IsUnspecified()) && !validAddressVariable.MatchString(text) {
		return errors.New("want an IP address, without a prefix length or a port")
	}
	return nil
}

func checkMachineName(text string) error {
	if !validMachineName.MatchString(text) || jointoken.IsIn(text) {
		return errors.New("a name consists of letters, digits and ._-")
	}
	return nil
}

// HasJoinSecret reports whether user-data contains a join token or a join key. Only the owner of a file
// with such user-data should be able to read it.
func HasJoinSecret(data []byte) bool {
	parts, _ := userdata.Unpack(data) // after an error, only the plain text counts
	return jointoken.IsIn(string(data)) || slices.ContainsFunc(parts, func(p userdata.Part) bool { return jointoken.IsIn(p.Text) })
}

// finishStrake checks the section against the rest of the document.
func (d *decoder) finishStrake() {
	if d.strakeAt.line == 0 {
		return
	}
	c := &d.config
	if static := c.staticAddresses(); c.Strake.isSet() && c.Strake.Address == "" && len(static) > 1 {
		d.reject(ruleValues, d.strakeAt, "set address to one of "+strings.Join(static, ", "))
		c.Strake = Strake{}
	}
	for _, u := range c.CoreOS.Units {
		if u.Content != "" && slices.Contains(separateDaemons, u.Name) {
			d.addEntry(ruleValues, SeverityWarning, d.strakeAt, "the content of %s is ignored: strake replaces this unit", u.Name)
		}
	}
	if !c.Strake.isSet() { // a mistake in the section must not start another cluster
		c.CoreOS.Units, _ = withoutSeparateDaemons(c.CoreOS.Units)
	}
}

// staticAddresses returns the IPv4 addresses that the .network files assign.
func (c *Config) staticAddresses() (all []string) {
	add := func(name, content string) {
		if path.Ext(name) != ".network" {
			return
		}
		file, err := unit.Parse([]byte(content))
		if err != nil { // systemd-networkd reports it
			return
		}
		for _, value := range slices.Concat(file.Values("Network", "Address"), file.Values("Address", "Address")) {
			text, _, _ := strings.Cut(value, "/")
			a, _ := netip.ParseAddr(text)
			if (a.Is4() && a.IsGlobalUnicast() || validAddressVariable.MatchString(text) && text[len(text)-1] == '4') && !slices.Contains(all, text) {
				all = append(all, text)
			}
		}
	}
	for _, u := range c.CoreOS.Units {
		add(u.Name, u.Content)
	}
	for _, f := range c.WriteFiles {
		if isNetworkDir(path.Dir(f.Path)) {
			add(f.Path, f.Content)
		}
	}
	return all
}

// withoutSeparateDaemons removes all that would run one of these units. Drop-ins and masks stay.
func withoutSeparateDaemons(units []Unit) (kept []Unit, skipped []string) {
	for _, u := range units {
		if slices.Contains(separateDaemons, u.Name) {
			if u.Content != "" || u.Enable || u.Command != "" && u.Command != "stop" {
				skipped = append(skipped, u.Name)
			}
			if u.Content, u.Enable = "", false; u.Command != "stop" {
				u.Command = ""
			}
		}
		kept = append(kept, u)
	}
	return kept, skipped
}

// skipSeparateDaemons changes the planner's copy of the Config.
func (p *planner) skipSeparateDaemons() {
	if !p.config.Strake.isSet() {
		return
	}
	var skipped []string
	p.config.CoreOS.Units, skipped = withoutSeparateDaemons(p.config.CoreOS.Units)
	for _, name := range skipped {
		p.note("Not starting %s: strake does its work", name)
	}
}

// enroll adds enrollFile, enrollUnit and the placeholders to the plan.
func (p *planner) enroll() error {
	s := p.config.Strake
	if !s.isSet() {
		return nil
	}
	// With an address, the program waits for the static network, and does not take an address from DHCP.
	if static := p.config.staticAddresses(); len(static) == 1 && s.Address == "" {
		s.Address = static[0]
		p.note("strake.address defaults to the static address %s", s.Address)
	}
	text, err := Marshal(&Config{Strake: s})
	program := p.strakeProgram()
	if err == nil && program == "" {
		err = errors.New("the section strake needs the program strake in /usr/local/bin, /usr/bin or /opt/bin")
	}
	if err != nil {
		p.step(Step{Op: OpWrite, Target: enrollFile, Problem: err.Error()})
		return nil
	}
	if err := p.addPlaceholders(); err != nil {
		return err
	}
	p.addFile(desiredFile{path: enrollFile, kind: regular, file: File{Content: string(text), Mode: 0o600}, unit: enrollUnit})
	return p.unit(Unit{Name: enrollUnit, Content: fmt.Sprintf(enrollText, program), Enable: true, Command: "start"})
}

// strakeProgram returns the path of the program, or "".
func (p *planner) strakeProgram() string {
	for _, file := range []string{"/usr/local/bin/strake", "/usr/bin/strake", "/opt/bin/strake"} {
		if now, err := p.view.look(file); err == nil && now.kind != absent {
			return file
		}
	}
	return ""
}

func (p *planner) addPlaceholders() error {
	for _, name := range placeholders {
		file, text, err := p.findUnit(name)
		if _, isKnown := errors.AsType[unitError](err); err != nil && !isKnown {
			return err
		}
		switch {
		case err != nil && strings.HasSuffix(err.Error(), " is masked."):
		case strings.HasPrefix(text, strakeHeader), p.isStrakeAlias(name):
		case strings.HasPrefix(file, "/etc/"), strings.HasPrefix(file, "/run/"):
			p.note("Warning: %s can start a separate daemon beside strake: remove it", file)
		default:
			p.addFile(desiredFile{path: path.Join(placeholderDir, name), kind: regular, file: File{Content: placeholderText, Mode: defaultMode}, keep: true})
		}
	}
	// Until the machine is in its cluster, the locksmithd of an image reboots it.
	if _, text, err := p.findUnit("locksmithd.service"); err == nil && !strings.HasPrefix(text, strakeHeader) &&
		p.config.CoreOS.Update.RebootStrategy != "" && !p.options.Image {
		p.actions = append(p.actions, Unit{Name: "locksmithd.service", Command: "try-restart"})
	}
	return nil
}

func (p *planner) isNewPlaceholder(name string) bool {
	_, planned := p.indexOf[path.Join(placeholderDir, name)]
	return planned && p.config.Strake.isSet()
}
