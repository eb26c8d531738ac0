package strake

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/conffile"
	"github.com/strakeproject/strake/cmd/internal/fleetd"
	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/schedule/node"
)

const partOldSettings node.Part = "settings of fleet and locksmith"

// oldFiles have the variables of fleetd and locksmithd. A later file wins, and configFile wins over all.
// coreos-cloudinit writes the drop-ins: the last one if strake is installed, else the others.
var oldFiles = []string{
	"usr/share/flatcar/update.conf", "usr/share/coreos/update.conf", oschannel.InstallFile,
	"etc/flatcar/update.conf", "etc/coreos/update.conf",
	"etc/systemd/system/fleet.service.d/20-cloudinit.conf", "etc/systemd/system/locksmithd.service.d/20-cloudinit.conf",
	"run/systemd/system/fleet.service.d/20-cloudinit.conf", "run/systemd/system/locksmithd.service.d/20-cloudinit.conf",
	"etc/systemd/system/strake.service.d/20-cloudinit.conf",
}

// variables are the assignments in oldFiles, by name.
type variables map[string]variable

type variable struct{ value, place string }

var errNoEffect = errors.New("has no effect")

func readVariables(root fs.FS) (all variables, failed error) {
	all = variables{}
	for _, path := range oldFiles {
		text, unreadable := fs.ReadFile(root, path)
		if errors.Is(unreadable, fs.ErrNotExist) {
			continue
		}
		lines, err := conffile.Parse(string(text), "#")
		if err = cmp.Or(unreadable, err); err != nil {
			failed = fmt.Errorf("/%s: %w", path, err)
		}
		for _, line := range lines {
			name, value, place := line.Key, line.Value, fmt.Sprintf("/%s: line %d", path, line.Number)
			if name == "Environment" {
				name, value, _ = strings.Cut(strings.NewReplacer(`\\`, `\`, `\"`, `"`).Replace(value), "=")
			}
			if name == "" {
				failed = fmt.Errorf("%s: want KEY=VALUE", place)
			} else if value != "" {
				all[strings.Replace(name, "LOCKSMITHD_REBOOT_WINDOW_", "REBOOT_WINDOW_", 1)] = variable{value, place}
			}
		}
	}
	return all, failed
}

// inherit applies the variables in oldFiles. A mistake there must not stop the machine, so inherit records
// it in c.oldErr. It then turns reboots off, because the faulty line may have been meant to limit them.
func (c *config) inherit(root fs.FS) {
	var all variables
	_, err := fs.Stat(root, "usr/lib/strake-os")
	c.isImage = err == nil
	all, c.oldErr = readVariables(root)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		changed, v := *c, all[name]
		switch err := cmp.Or(changed.set(name, all), changed.Check()); {
		case errors.Is(err, errNoEffect):
			c.notes = append(c.notes, fmt.Sprintf("%s: %s %v", v.place, name, err))
		case err != nil:
			c.oldErr = fmt.Errorf("%s: %s: %w", v.place, name, err)
		default:
			*c = changed
			c.notes = append(c.notes, fmt.Sprintf("%s: %s=%s", v.place, name, v.value))
		}
	}
	c.Reboot.Enabled = c.Reboot.Enabled && c.oldErr == nil
}

func (c *config) set(name string, all variables) (err error) {
	switch value := all[name].value; name {
	case "REBOOT_STRATEGY":
		if c.Reboot.Enabled = value != "off"; !slices.Contains([]string{"etcd-lock", "reboot", "best-effort", "off"}, value) {
			return errors.New("want etcd-lock, reboot, best-effort or off")
		}
	case "LOCKSMITHD_REBOOT_WINDOWS":
		c.Reboot.Windows = value
	case "REBOOT_WINDOW_START", "REBOOT_WINDOW_LENGTH":
		start, length := all["REBOOT_WINDOW_START"].value, all["REBOOT_WINDOW_LENGTH"].value
		if start == "" || length == "" {
			return errors.New("a window needs a start and a length")
		}
		c.Reboot.Windows = strings.TrimSuffix(start+"/"+length+"; "+all["LOCKSMITHD_REBOOT_WINDOWS"].value, "; ")
	case "LOCKSMITHD_GROUP":
		c.Reboot.Group = value
	case "LOCKSMITHD_NEED_REBOOT_COMMAND":
		c.Reboot.NeedRebootCommand = value
	case "LOCKSMITHD_HEALTH_COMMAND":
		c.Reboot.HealthCommand = value
	case "LOCKSMITHD_HEALTH_TIMEOUT":
		c.Reboot.HealthTimeout, err = time.ParseDuration(value)
	case "FLEET_METADATA":
		c.Machine.Metadata = fleetd.ParseMetadata(value)
	case "FLEET_AGENT_TTL":
		c.Machine.TTL, err = time.ParseDuration(value)
		c.Own.TTL = true
	case "FLEET_VERBOSITY":
		c.Debug = value != "0"
	default:
		if !c.isImage {
			return errNoEffect
		}
		return c.setUpdate(name, value)
	}
	return err
}

func (c *config) setUpdate(name, value string) (err error) {
	switch name {
	case "GROUP":
		c.updates.Channel, err = value, oschannel.CheckChannel(value)
	case "SERVER":
		if value != "disabled" {
			c.updates.Server, err = strings.TrimRight(value, "/"), oschannel.CheckServer(value)
		}
	case "SOAK":
		c.updates.Soak, err = time.ParseDuration(value)
		c.updates.Soak = cmp.Or(c.updates.Soak, -1)
	default:
		return errNoEffect
	}
	return err
}
