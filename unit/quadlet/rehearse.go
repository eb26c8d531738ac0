package quadlet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/images"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file has the checks that Load and the start would make anyway. Supply makes them ahead, so that a standby
// knows the result. Each lack is doubtful: the last machine tries the unit, and reports the real error.

func doubt(format string, args ...any) error {
	return &unit.LackError{Reason: fmt.Sprintf(format, args...), Path: true, Doubtful: true}
}

// rehearse compiles a unit without loading it, and looks for its networks.
func (r *Runner) rehearse(ctx context.Context, u unit.Unit, o unit.SupplyOptions) error {
	dir, err := os.MkdirTemp(r.cfg.Dir, ".rehearsal-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	b := unpack(u)
	if b.account, err = accountOf(b.Bundle); err == nil {
		_, _, err = r.compile(ctx, u, b, compileOptions{dir: filepath.Join(dir, "input"), isRehearsal: true})
	}
	if err != nil && ctx.Err() == nil {
		return doubt("%v", err)
	}
	for _, name := range b.Equipment().Networks {
		_, err := command.Output(ctx, podmanhost.Timeout, "podman", "network", "exists", "--", name)
		exit, hasRun := errors.AsType[*exec.ExitError](err)
		switch {
		case err == nil:
		case !hasRun || exit.ExitCode() != 1:
			return fmt.Errorf("look for the network %s: %w", name, err)
		case o.IsNetworkComing == nil || !o.IsNetworkComing(name):
			return doubt("Podman has no network %s", name)
		}
	}
	return ctx.Err()
}

// checkDevices calls no program.
func checkDevices(e podman.Equipment) error {
	for _, name := range e.Devices {
		_, err := os.Stat(name)
		isMissing := errors.Is(err, fs.ErrNotExist)
		if !path.IsAbs(name) {
			isMissing = !hasCDIKind(name)
		}
		if isMissing {
			return doubt("the device %s does not exist", name)
		}
	}
	for _, name := range e.Interfaces {
		if _, err := net.InterfaceByName(name); err != nil {
			return doubt("the network interface %s does not exist", name)
		}
	}
	return nil
}

// hasCDIKind reports whether a file of the Container Device Interface mentions the kind of a device.
func hasCDIKind(device string) bool {
	kind, _, _ := strings.Cut(device, "=")
	static, _ := filepath.Glob("/etc/cdi/*") // the patterns are valid
	dynamic, _ := filepath.Glob("/run/cdi/*")
	return slices.ContainsFunc(append(static, dynamic...), func(file string) bool {
		text, _ := os.ReadFile(file) // Podman cannot read it either
		return bytes.Contains(text, []byte(kind))
	})
}

// SupplyStamp implements [unit.Containers]. It calls no program.
func (r *Runner) SupplyStamp(u unit.Unit, o unit.SupplyOptions) string {
	b := unpack(u).Bundle
	stamp := fmt.Sprint(checkPaths(b, o.Coming), checkDevices(b.Equipment()), podmanhost.DescribeFiles(append(podmanhost.Settings(), r.cfg.Generator)...))
	list, _ := os.ReadFile(images.ListFile()) // with another driver, only the hourly look notices a missing image
	for _, use := range b.Images() {
		image := o.Images[use.Name]
		mark := fmt.Sprintf(`"id":%q`, image.ID)
		switch {
		case image.IsLocal():
			mark, _ = images.SplitName(use.Name)
		case image.IsOwn() || image.Copied:
			mark = image.Tag()
		}
		stamp += fmt.Sprint(" ", bytes.Contains(list, []byte(mark)))
	}
	return stamp
}
