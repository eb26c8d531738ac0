package deploy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file warns about settings that the programs of the machines cannot carry out.

const oldestPodman = "4.9"

func (p *Plan) warnAboutPodman(units []record.Unit, machines []record.Machine) {
	newest := ""
	for _, m := range machines {
		if oschannel.Compare(m.Facts["podman"], newest) > 0 {
			newest = m.Facts["podman"]
		}
	}
	for _, u := range units {
		source := p.units[u.Name]
		switch {
		case machines == nil || !unit.Name(u.Name).IsQuadlet():
		case oschannel.Compare(newest, oldestPodman) < 0:
			p.Warnings = append(p.Warnings, source.warn("", "", "no machine has Podman "+oldestPodman+" or later: install it, see docs/host.md"))
			return // the other units have the same lack
		case oschannel.Compare(newest, u.Profile.Podman) < 0:
			key, value, _ := strings.Cut(u.Profile.PodmanSetting, "=")
			text := fmt.Sprintf("%s needs Podman %s, and the newest in the cluster is %s", u.Profile.PodmanSetting, u.Profile.Podman, newest)
			p.Warnings = append(p.Warnings, source.warn(key, value, text))
		}
	}
}

// These match a setting in the form KEY=VALUE.
var (
	noNewPrivileges = lazy.Regexp(`^NoNewPrivileges=(?i:1|yes|true|on)$|^PodmanArgs=.*no-new-privileges([=:]true)?("|\s|$)`)
	otherProfile    = lazy.Regexp(`^AppArmor=|^PodmanArgs=.*(apparmor=|--privileged)`)
)

func (p *Plan) warnAboutAppArmor(units []record.Unit, machines []record.Machine) {
	var names []string
	for _, m := range machines {
		if m.Facts[podmanhost.AppArmorFact] == podmanhost.AppArmorBlocks {
			names = append(names, m.Name())
		}
	}
	if names == nil {
		return
	}
	slices.Sort(names)
	text := "AppArmor on " + strings.Join(names, ", ") + " blocks signals inside a container with no-new-privileges, which breaks " +
		"many programs: remove the setting, or add the rule from docs/host.md on each of these machines"
	for _, u := range units {
		for _, s := range p.units[u.Name].Sources {
			line := containerLine(s.File, noNewPrivileges())
			if line > 0 && containerLine(s.File, otherProfile()) == 0 {
				p.Warnings = append(p.Warnings, Warning{s.Path, line, text})
			}
		}
	}
}

// containerLine returns the line of the first setting in [Container] that matches, or 0.
func containerLine(f *unit.File, pattern *regexp.Regexp) int {
	for i, o := range f.Options() {
		if o.Section == "Container" && pattern.MatchString(o.Name+"="+o.Value) {
			return f.Line(i)
		}
	}
	return 0
}
