package quadlet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// OneOffOptions replace settings of the service. The zero value is valid.
type OneOffOptions struct {
	User, WorkingDir string
}

const (
	// pauseEntrypoint is Podman's init in its pause mode. It needs no program of the image, and ignores its arguments.
	pauseEntrypoint = `["/run/podman-init","-P","--"]`
	// entrypointLabel has the value that the service gives to --entrypoint.
	entrypointLabel = "strake.entrypoint"
)

// OneOff returns a new unit for one command of a Compose service. Its container has the image, the data, the networks
// and the variables of the service, but no ports, host names or health check. It only waits for a [unit.Command].
func OneOff(service unit.Unit, o OneOffOptions) (unit.Unit, error) {
	newStem := composefile.OneOffStem(unit.Name(service.Name).Stem())
	settings, err := oneOffSettings(newStem, o)
	if err != nil {
		return unit.Unit{}, err
	}
	if podman.IsTrue(service.File.Value("X-Fleet", "Global")) { // its data binds no unit
		settings = append(settings, unit.Option{Section: "X-Fleet", Name: "Pin", Value: "no"})
	}
	f, err := twin.File(service, newStem, forOneOff, settings)
	return unit.Unit{Name: newStem + ".container", File: f}, err
}

// plainValue matches a text that means the same to Podman's generator and to systemd.
var plainValue = lazy.Regexp(`^[\pL\pN_./:@+-]*$`)

func oneOffSettings(stem string, o OneOffOptions) ([]unit.Option, error) {
	settings := []unit.Option{
		{Section: "Container", Name: "ContainerName", Value: stem},
		{Section: "Container", Name: "HealthCmd", Value: "none"},
		{Section: "Container", Name: "RunInit", Value: "true"},
		{Section: "Container", Name: "PodmanArgs", Value: "--stop-timeout=2 '--entrypoint=" + pauseEntrypoint + "'"},
		{Section: "X-Fleet", Name: "Heal", Value: "no"},
		{Section: "X-Fleet", Name: "Movable", Value: "no"},
		{Section: composefile.Section, Name: "OneOff", Value: "yes"},
	}
	switch {
	case !plainValue().MatchString(o.User):
		return nil, fmt.Errorf("the user %q is not NAME or NAME:GROUP", o.User)
	case !plainValue().MatchString(o.WorkingDir) || o.WorkingDir != "" && !path.IsAbs(o.WorkingDir):
		return nil, fmt.Errorf("the working folder %q is not an absolute path without spaces and special characters", o.WorkingDir)
	}
	if o.User != "" {
		settings = append(settings, unit.Option{Section: "Container", Name: "User", Value: o.User})
	}
	if o.WorkingDir != "" {
		settings = append(settings, unit.Option{Section: "Container", Name: "WorkingDir", Value: o.WorkingDir})
	}
	return settings, nil
}

// keptInOneOff has the sections of which a one-off keeps only some keys.
var keptInOneOff = map[string][]string{
	"X-Fleet": {"AtMostOnce", "Data", "MachineID", "MachineMetadata", "MachineOf", "Owner", "Pin", "Require", "Secrets", "Store", "Untie"},
}

// droppedInOneOff has the keys about the life of the service, by section.
var droppedInOneOff = map[string][]string{
	"Unit":              {"After", "StartLimitBurst", "StartLimitIntervalSec"},
	"Container":         {"Notify", "StopSignal", "StopTimeout"},
	"Service":           {"ExecStartPost", "ExecStop", "RemainAfterExit", "Restart", "RestartSec", "TimeoutStartSec", "Type"},
	composefile.Section: {"DependsOn", "HealthyWithin", "MayEnd"},
}

// The translation writes each flag on a line of its own.
var (
	droppedFlag    = lazy.Regexp(`^--(sdnotify|stop-signal|stop-timeout|tty)=\S+$`)
	entrypointFlag = lazy.Regexp(`^("?)--entrypoint=`)
)

func forOneOff(options []unit.Option) (kept []unit.Option) {
	for _, o := range options {
		keys, isLimited := keptInOneOff[o.Section]
		switch {
		case isLimited && !slices.Contains(keys, o.Name), slices.Contains(droppedInOneOff[o.Section], o.Name):
			continue
		case o.Section != "Container":
		case strings.HasPrefix(o.Name, "Health"), o.Name == "PodmanArgs" && droppedFlag().MatchString(o.Value):
			continue
		case o.Name == "PodmanArgs":
			o.Value = entrypointFlag().ReplaceAllString(o.Value, "${1}--label="+entrypointLabel+"=")
		case o.Name == "Label" && o.Value == "com.docker.compose.oneoff=False":
			o.Value = "com.docker.compose.oneoff=True"
		}
		kept = append(kept, o)
	}
	return kept
}

// mainCommand returns what the service would run in the container of a one-off, with args in place of its command.
func mainCommand(ctx context.Context, c container, args []string) ([]string, error) {
	type process struct{ Entrypoint, Cmd []string }
	var service, image process
	if err := inspectInto(ctx, "container", c.Names[0], "{{json .Config.Cmd}}", &service.Cmd); err != nil {
		return nil, err
	}
	text, hasEntrypoint := c.Labels[entrypointLabel]
	var err error
	if hasEntrypoint { // it also replaces the command of the image
		err = json.Unmarshal([]byte(text), &service.Entrypoint)
	} else {
		err = inspectInto(ctx, "image", c.ImageID, "{{json .Config}}", &image)
	}
	if err != nil {
		return nil, fmt.Errorf("find the entry point: %w", err)
	}
	if len(args) == 0 {
		args = service.Cmd
	}
	if len(args) == 0 {
		args = image.Cmd
	}
	argv := slices.Concat(service.Entrypoint, image.Entrypoint, args)
	if len(argv) == 0 {
		return nil, errors.New("neither the service nor its image has a command: name one")
	}
	return argv, nil
}

func inspectInto[T any](ctx context.Context, kind, name, format string, value *T) error {
	out, err := command.Output(ctx, podmanhost.Timeout, "podman", kind, "inspect", "--format="+format, "--", name)
	if err == nil {
		err = json.Unmarshal(out, value)
	}
	if err != nil {
		return fmt.Errorf("inspect %s %s: %w", kind, name, err)
	}
	return nil
}
