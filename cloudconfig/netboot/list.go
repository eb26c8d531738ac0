//go:build linux

package netboot

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/internal/text/usertext"
)

// Machine is a machine to install.
type Machine struct {
	// MAC is the address of the card that boots from the network.
	MAC net.HardwareAddr
	// Name is the host name, and the name in the cluster.
	Name string
	// Disk is the device to install on, such as /dev/sda.
	Disk string
	// UserData is an optional cloud-config, or anything else that [cloudconfig.Read] accepts.
	UserData []byte
	// Source names UserData in messages.
	Source string
}

// These patterns keep the values harmless in scripts, units and YAML.
var (
	hostName = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?(\.[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?)*$`)
	diskName = regexp.MustCompile(`^/dev(/[A-Za-z0-9][A-Za-z0-9_.:+=@-]*)+$`)
)

var comment = regexp.MustCompile(`(^|\s)#.*`)

// ReadList reads a file with one machine a line:
//
//	# MAC              NAME   DISK      CLOUD-CONFIG
//	52:54:00:12:34:56  node2  /dev/sda  worker.yaml
//
// The cloud-config is optional, and its path is relative to the list. The error names each invalid line.
func ReadList(path string) ([]Machine, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if bytes.IndexByte(data, 0) >= 0 {
		return nil, fmt.Errorf("%s: the file is not plain text: save it as UTF-8", path)
	}
	text := strings.ReplaceAll(usertext.UnixLines(string(data)), "\ufeff", "") // joined files have a mark in the middle
	var machines []Machine
	var errs []error
	for i, line := range strings.Split(text, "\n") {
		fields := strings.Fields(comment.ReplaceAllString(line, ""))
		if len(fields) == 0 {
			continue
		}
		m, err := readMachine(fields, filepath.Dir(path))
		if err == nil {
			err = m.check(machines)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s:%d: %w", path, i+1, err))
			continue
		}
		machines = append(machines, m)
	}
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	if len(machines) == 0 {
		return nil, fmt.Errorf("%s lists no machine: add a line with MAC NAME DISK", path)
	}
	return machines, nil
}

func readMachine(fields []string, dir string) (m Machine, err error) {
	if len(fields) < 3 || len(fields) > 4 {
		return m, fmt.Errorf("expected MAC NAME DISK and an optional cloud-config, with blanks between them, not %.80q", strings.Join(fields, " "))
	}
	m.Name, m.Disk = fields[1], fields[2]
	if m.MAC, err = net.ParseMAC(fields[0]); err != nil {
		return m, fmt.Errorf("invalid MAC address %q: use the form 52:54:00:12:34:56, or begin a comment with #", fields[0])
	}
	if len(fields) == 4 {
		if m.Source = fields[3]; !filepath.IsAbs(m.Source) {
			m.Source = filepath.Join(dir, m.Source)
		}
		m.UserData, err = os.ReadFile(m.Source)
	}
	return m, err
}

// check returns an error if the machine is invalid, or conflicts with an earlier one.
func (m Machine) check(earlier []Machine) error {
	switch {
	case len(m.MAC) != 6 || m.MAC[0]&1 != 0:
		return fmt.Errorf("%q is not the MAC address of an Ethernet card", m.MAC)
	case !hostName.MatchString(m.Name) || len(m.Name) > 63:
		return fmt.Errorf("invalid name %q: use at most 63 letters, digits, dashes and dots", m.Name)
	case !diskName.MatchString(m.Disk):
		return fmt.Errorf("invalid disk %q: use a path such as /dev/sda", m.Disk)
	}
	for _, other := range earlier {
		if bytes.Equal(m.MAC, other.MAC) {
			return fmt.Errorf("the MAC address %s already belongs to %s", m.MAC, other.Name)
		}
		if strings.EqualFold(m.Name, other.Name) {
			return fmt.Errorf("the name %s already belongs to %s", m.Name, other.MAC)
		}
	}
	var errs []error
	for _, e := range cloudconfig.Validate(m.UserData) { // coreos-install also refuses warnings
		errs = append(errs, fmt.Errorf("%s: %s", m.source(), e))
	}
	if len(errs) > 0 {
		return errors.Join(errs...)
	}
	own, err := m.config()
	if err != nil {
		return fmt.Errorf("%s: %w", m.source(), err)
	}
	if own.Hostname != "" && own.Hostname != m.Name {
		return fmt.Errorf("%s sets the host name %q, but the machine is %s", m.source(), own.Hostname, m.Name)
	}
	return nil
}

func (m Machine) source() string { return cmp.Or(m.Source, "the user-data") }
