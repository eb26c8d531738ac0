package cloudconfig

import (
	"path"
	"slices"
	"strings"
)

// After "strake up" or "strake join", strake.service does the work of etcd, fleet, flanneld and
// locksmithd. Their names are small units, or in earlier versions aliases of strake.service.
const (
	strakeUnit   = "strake.service"
	strakeHeader = "# Written by strake." // begins each unit file of strake
	strakeConfig = "/etc/strake.yaml"
	// strakeDropin has the strakeVariables of a Config. It is not below /run, because strake may start before
	// the Config is applied again, and would lose its units without its metadata.
	strakeDropin = "/etc/systemd/system/strake.service.d/20-cloudinit.conf"
)

// strakeVariables are the options of fleet and locksmith that strake reads.
var strakeVariables = []string{
	"FLEET_METADATA", "FLEET_AGENT_TTL", "FLEET_VERBOSITY", "LOCKSMITHD_GROUP", "REBOOT_WINDOW_START", "REBOOT_WINDOW_LENGTH",
}

// strakeAdvice returns the replacement of a setting, which is given by its variable.
func strakeAdvice(variable string) string {
	set := func(key string) string { return "set " + key + " in " + strakeConfig }
	switch variable {
	case "ETCD_CLUSTER_ACTIVE_SIZE", "ETCD_PROXY":
		return set("store.members")
	case "ETCD_CLUSTER_REMOVE_DELAY":
		return set("store.replace-after")
	case "ETCD_DEBUG", "ETCD_LOG_PACKAGE_LEVELS", "ETCD_VERBOSE", "ETCD_VERY_VERBOSE", "ETCD_VERY_VERY_VERBOSE":
		return set("debug")
	case "ETCD_NAME":
		return "use strake.name, or --name of strake up or strake join"
	case "FLEET_PUBLIC_IP", "FLANNELD_PUBLIC_IP", "FLANNELD_IFACE", "ETCD_ADDR", "ETCD_PEER_ADDR",
		"ETCD_ADVERTISE_CLIENT_URLS", "ETCD_INITIAL_ADVERTISE_PEER_URLS":
		return "use strake.address, or --address of strake up or strake join"
	case "ETCD_DISCOVERY", "ETCD_DISCOVERY_SRV", "ETCD_INITIAL_CLUSTER", "ETCD_PEERS", "ETCD_PEERS_FILE":
		return "add machines with strake join"
	}
	return strakeConfig + " has no such setting"
}

// strakeSettings passes the options of the services that strake replaces on to strake, and warns about each
// one that strake does not read. A drop-in for such a service would only restart the units that require it.
func (p *planner) strakeSettings() {
	var read Environment
	config := *p.config // do not change the caller's Config
	p.config = &config
	warn := func(key, variable string) {
		p.note("Warning: strake does not read coreos.%s: %s", strings.ReplaceAll(key, "_", "-"), strakeAdvice(variable))
	}
	for _, section := range []struct {
		name, unit string
		service    service
		env        *Environment
	}{
		{"etcd", "etcd.service", etcd, &config.CoreOS.Etcd},
		{"etcd2", "etcd2.service", etcd2, &config.CoreOS.Etcd2},
		{"fleet", "fleet.service", fleet, &config.CoreOS.Fleet},
		{"flannel", "flanneld.service", flannel, &config.CoreOS.Flannel},
		{"locksmith", "locksmithd.service", locksmith, &config.CoreOS.Locksmith},
	} {
		if !p.strakeReplaces(section.unit) {
			continue
		}
		for _, o := range section.service.options {
			if variable := o.variable(section.service.prefix); section.env.Lookup(variable) != "" && !slices.Contains(strakeVariables, variable) {
				warn(section.name+"."+o.key, variable)
			}
		}
		for _, v := range *section.env {
			if slices.Contains(strakeVariables, v.Name) {
				read = append(read, v)
			}
		}
		*section.env = nil
	}
	if read != nil {
		p.addFile(desiredFile{path: strakeDropin, kind: regular, file: File{Content: read.dropin(), Mode: defaultMode}})
	}
	if config.CoreOS.Update.RebootStrategy == "reboot" && p.runsStrake() {
		p.note("Warning: strake treats the reboot-strategy reboot as etcd-lock")
	}
	for _, v := range config.CoreOS.Update.lines() {
		if v.Name != "REBOOT_STRATEGY" && p.strakeReplaces("update-engine.service") {
			warn("update."+strings.ToLower(v.Name), v.Name)
		}
	}
	for _, u := range config.CoreOS.Units {
		key := map[string]string{"locksmithd.service": "reboot.enabled", "flanneld.service": "network.enabled"}[u.Name]
		if key != "" && (u.Mask || u.Command == "stop") && p.runsStrake() {
			p.note("Warning: stopping or masking %s has no effect on strake: set %s in %s", u.Name, key, strakeConfig)
		}
	}
}

func (p *planner) runsStrake() bool {
	_, _, err := p.findUnit(strakeUnit)
	return err == nil || p.config.Strake.isSet()
}

// strakeReplaces reports whether the machine runs strake, and has no separate service with this name.
func (p *planner) strakeReplaces(name string) bool {
	if p.config.Strake.isSet() && slices.Contains(separateDaemons, name) {
		return true
	}
	if !p.runsStrake() || p.definesUnit(name) {
		return false
	}
	_, text, err := p.findUnit(name)
	return err != nil || strings.HasPrefix(text, strakeHeader) || p.isStrakeAlias(name)
}

// definesUnit reports whether the Config contains the file of a unit.
func (p *planner) definesUnit(name string) bool {
	return slices.ContainsFunc(p.config.CoreOS.Units, func(u Unit) bool { return u.Name == name && u.Content != "" }) ||
		slices.ContainsFunc(p.config.WriteFiles, func(f File) bool { return path.Base(f.Path) == name && isUnitDir(path.Dir(f.Path)) })
}

// isStrakeAlias reports whether a name is an alias of strake.service before the plan is applied.
func (p *planner) isStrakeAlias(name string) bool {
	for _, dir := range unitDirs {
		file := path.Join(dir, name)
		if now, err := p.view.look(file); err == nil && now.kind != absent {
			target, err := p.view.resolve(file, true)
			return err == nil && name != strakeUnit && path.Base(target) == strakeUnit
		}
	}
	return false
}

// protectStrake removes the steps that would stop, restart, disable or mask strake.service through an alias.
func (p *planner) protectStrake() {
	steps := p.plan.Steps
	p.plan.Steps = nil
	for _, s := range steps {
		var action string
		switch {
		case s.Op == OpCommand:
			action = s.command
		case s.Op == OpDisable:
			action = "disable"
		case s.Op == OpLink && s.link == "/dev/null":
			action = "mask"
		}
		if action == "try-restart" && s.unit == strakeUnit && slices.ContainsFunc([]string{"etcd2.service", "fleet.service"}, p.isStrakeAlias) {
			// The restart would also restart each unit that requires an alias.
			p.note("Warning: the new settings take effect after: systemctl restart strake")
			continue
		}
		if action == "try-restart" && p.isNewPlaceholder(s.unit) {
			continue // a separate daemon that runs may serve another cluster; strake status names its port
		}
		if action != "" && p.isStrakeAlias(s.unit) {
			if action != "start" {
				p.note("Warning: skipping %s of %s: it is an alias of %s", action, s.unit, strakeUnit)
				continue
			}
			s.changed = false // otherwise the start becomes a restart
		}
		p.step(s)
	}
}
