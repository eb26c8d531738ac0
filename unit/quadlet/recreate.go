package quadlet

import (
	"os"
	"path/filepath"
	"slices"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file lets a container start after "podman system prune".
//
// The service of a network, volume or build stays active after Podman has deleted its object, so systemd does not run
// it again. A restart of that service would also restart all other containers that need it. A reload does not:
//
//	web.service           ExecStartPre=  podman network exists app || systemctl reload app-network.service
//	app-network.service   ExecReload=    the commands of its start
//
// The check is in the service, because a timer and Restart= start a container without the Runner. A pod needs no
// check: its service creates it at each start.

// noFile is a path that cannot exist.
const noFile = "/dev/null/none"

// objectKinds maps the section of a Quadlet file to Podman's command for its object.
var objectKinds = map[string]string{"Network": "network", "Volume": "volume", "Build": "image"}

// addRecreation changes the services of a unit in place.
func (r *Runner) addRecreation(b podman.Bundle, services []unit.Unit) error {
	checks := map[string]string{} // by the service of the object
	for i, s := range services {
		p := partOf(b, s.Name)
		kind := objectKinds[podman.Section(p.Name)]
		program := podman.Words(s.File.Values("Service", "ExecStart")...)
		if kind == "" || program == nil || s.File.Value("Service", "ExecReload") != "" {
			continue
		}
		var reload []string
		for _, key := range []string{"ExecStartPre", "ExecStart", "ExecStartPost"} {
			reload = append(reload, s.File.Values("Service", key)...)
		}
		if err := prepend(&services[i], "ExecReload", reload); err != nil {
			return err
		}
		proof := noFile // a file that saves the call of Podman
		if kind == "network" {
			proof = r.addressBook().Podman.File(p.PodmanName())
		}
		const check = `test -e "$$4" || "$$0" $$1 exists "$$2" || systemctl reload "$$3"`
		checks[s.Name] = shellCommand(check, program[0], kind, p.PodmanName(), s.Name, proof)
	}
	for i, s := range services {
		p := partOf(b, s.Name)
		if !p.HasContainers() {
			continue
		}
		var commands []string
		if podman.HasOverlay(b.Attachments(p)) {
			commands = append(commands, shellCommand(`test -e "$$1" || cp "$$0" "$$1"`, r.savedOverlayFile(), overlayFile))
		}
		for _, needed := range podman.Words(s.File.Values("Unit", "Requires")...) {
			if check := checks[needed]; check != "" && !slices.Contains(commands, check) {
				commands = append(commands, check)
			}
		}
		if err := prepend(&services[i], "ExecStartPre", commands); err != nil {
			return err
		}
	}
	return nil
}

// overlayFile defines the network that Overlay.Define has made. No service creates it.
const overlayFile = "/etc/containers/networks/" + podman.OverlayNetwork + ".json"

func (r *Runner) savedOverlayFile() string { return filepath.Join(r.cfg.Dir, ".overlay-network") }

// saveOverlayFile keeps a copy outside of Podman's reach. The copy goes with the last unit.
func (r *Runner) saveOverlayFile() error {
	file, err := os.Open(overlayFile)
	if err != nil {
		return nil // Overlay.Define uses another place
	}
	defer file.Close()
	return atomicfile.Write(r.savedOverlayFile(), file, atomicfile.Options{Mode: 0o644})
}

func partOf(b podman.Bundle, service string) podman.Part {
	for _, p := range b.Parts {
		if p.Service() == service {
			return p
		}
	}
	return podman.Part{}
}

// shellCommand returns a command line for systemd. Its failure does not end the start, which then reports what is missing.
func shellCommand(script string, args ...string) string {
	return "-/bin/sh -c '" + script + "' " + escapeForSystemd(podman.Quote(args...))
}

// prepend puts commands before the commands that a service has for a key.
func prepend(s *unit.Unit, key string, commands []string) error {
	options := s.File.Options()
	at := slices.IndexFunc(options, func(o unit.Option) bool { return o.Section == "Service" })
	for _, line := range slices.Backward(commands) {
		options = slices.Insert(options, max(at, 0), unit.Option{Section: "Service", Name: key, Value: line})
	}
	f, err := unit.NewFile(options)
	if err == nil {
		s.File = f
	}
	return err
}
