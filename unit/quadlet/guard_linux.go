package quadlet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file checks the volumes in the starts that systemd makes by itself, as for a timer, a socket or Restart=.
//
// The check is a shell command in the service, so it needs nothing of this program. A shell cannot read a mark. It
// compares the identity of the folder that had the right mark instead: its inode and its time of birth. A new mount
// of the disk keeps both. On a file system without marks, the identity is the type of that file system.

const (
	folderFormat = "-c%i:%.9W"
	systemFormat = "-fc%t"
	noIdentity   = "none"
)

// identifyScript defines "identify FORMAT PATH". A single file has the identity of its folder, as it has its mark.
const identifyScript = `export PATH=/usr/bin:/bin LC_ALL=C; identify() { ` +
	`if [ -d "$2" ]; then stat "$1" "$2/."; elif [ -e "$2" ]; then stat "$1" "${2%/*}/."; else echo ` + noIdentity + `; fi; }; `

// guardScript gets FORMAT PATH OPERATOR IDENTITY for each volume. Only the status 255 lets an ExecCondition= fail.
const guardScript = identifyScript + `while [ $# -gt 0 ]; do ` +
	`now=$(identify "$1" "$2") && [ "$now" != ` + noIdentity + ` ] && [ "$now" "$3" "$4" ] || ` +
	`{ echo "The data in $2 is missing or replaced, so the unit does not start."; exit 255; }; shift 4; done`

// preconditioner is implemented by systemd.Runner.
type preconditioner interface {
	File(name string) *unit.File
	Precondition(name string) string
	SetPrecondition(ctx context.Context, name, line string) error
}

// GuardVolumes implements [unit.Containers]. It does nothing unless Config.Runner is a systemd.Runner.
func (r *Runner) GuardVolumes(ctx context.Context, u unit.Unit, volumes []unit.Volume, isRight func(unit.Volume) bool) error {
	runner, ok := r.runner.(preconditioner)
	if !ok {
		return nil
	}
	services := []string{u.Name}
	if q := r.quadlet(u.Name); q != nil {
		services = slices.DeleteFunc(slices.Clone(q.Containers), func(s string) bool { return !q.owns(s) })
	}
	rules, err := r.guardRules(ctx, u, volumes, isRight)
	if err != nil {
		return err
	}
	for _, service := range services {
		f := runner.File(service)
		if f == nil || unit.Name(service).Suffix() != ".service" {
			continue
		}
		line := guardLine(f, rules)
		if line == runner.Precondition(service) {
			continue
		}
		// A mount between the identity and the verdict would let the rule refuse the right data.
		again, err := r.guardRules(ctx, u, volumes, isRight)
		if err != nil {
			return err
		}
		if !slices.Equal(again, rules) {
			return errors.New("a volume has changed during the look")
		}
		if err := runner.SetPrecondition(ctx, service, line); err != nil {
			return err
		}
	}
	return nil
}

// guardRules returns the arguments of guardScript.
func (r *Runner) guardRules(ctx context.Context, u unit.Unit, volumes []unit.Volume, isRight func(unit.Volume) bool) (rules []string, _ error) {
	for _, v := range volumes {
		path, err := r.VolumePath(ctx, v)
		if err != nil {
			return nil, err
		}
		format := folderFormat
		if _, err := r.VolumeMark(ctx, v); errors.Is(err, errors.ErrUnsupported) {
			format = systemFormat
		}
		out, err := command.Output(ctx, diskTimeout, "/bin/sh", "-c", identifyScript+`identify "$0" "$1"`, format, path)
		if err != nil {
			return nil, fmt.Errorf("identify %s: %w", path, err)
		}
		identity := strings.TrimSpace(string(out))
		switch isData := isRight(v); {
		case isData && identity == noIdentity: // a part of a volume in the pool need not exist
		case isData:
			rules = append(rules, format, path, "=", identity)
		case r.MayMount(u, v):
			rules = append(rules, format, path, "!=", identity)
		default:
			rules = append(rules, format, path, "=", noIdentity)
		}
	}
	return rules, nil
}

// guardLine returns the line for a service, or "". The check comes before each ExecStartPre=, unless one of them may
// mount the disk. A service with its own root sees neither the shell nor the paths of the machine.
func guardLine(service *unit.File, rules []string) string {
	hasOwnRoot := slices.ContainsFunc([]string{"RootDirectory", "RootImage", "TemporaryFileSystem"}, func(key string) bool {
		return service.Value("Service", key) != ""
	})
	if len(rules) == 0 || hasOwnRoot {
		return ""
	}
	key := "ExecCondition"
	if mounts().MatchString("ExecStartPre=" + strings.Join(service.Values("Service", "ExecStartPre"), " ")) {
		key = "ExecStartPre"
	}
	return key + "=+/bin/sh -c '" + escapeForSystemd(guardScript) + "' check-data " + escapeForSystemd(podman.Quote(rules...))
}
