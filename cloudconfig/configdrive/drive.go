// Package configdrive writes and reads OpenStack config drives: small disks from which
// a virtual machine reads its user-data and meta-data at boot.
//
//	drive := configdrive.Drive{Hostname: "core1", UserData: userData}
//	err := drive.Files().Write("core1.iso") // or a directory
//
// Attach the image to the virtual machine as a CD. The machine finds it by its label, config-2.
// The same files always result in the same image, byte for byte.
//
// The files on a drive are
//
//	openstack/latest/user_data
//	openstack/latest/meta_data.json   hostname, public_keys, network_config
//	openstack/content/0000            network configuration, if there is one
package configdrive

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/internal/host/atomicfile"
)

// Label is the volume label of a config drive. Machines search for a disk with this label.
const Label = "config-2"

// Drive is the data for one machine. Every field may be empty.
type Drive struct {
	// UserData is written as it is: a cloud-config or a script.
	UserData []byte
	Hostname string
	// SSHKeys are public keys for the default user.
	SSHKeys []string
	// Network is a network configuration in the format of /etc/network/interfaces.
	Network []byte
}

// Files maps the paths of the files on a drive, such as openstack/latest/user_data, to
// their contents.
type Files map[string][]byte

const (
	userDataPath = "openstack/latest/user_data"
	metaDataPath = "openstack/latest/meta_data.json"
	networkPath  = "openstack/content/0000"
)

// metaData is the document at metaDataPath.
type metaData struct {
	// UUID identifies the machine. cloud-init ignores a drive without it.
	UUID       string            `json:"uuid"`
	Hostname   string            `json:"hostname,omitempty"`
	PublicKeys map[string]string `json:"public_keys,omitempty"`
	Network    *networkConfig    `json:"network_config,omitempty"`
}

type networkConfig struct {
	ContentPath string `json:"content_path"` // relative to openstack/
}

// Files returns the files of the drive.
func (d Drive) Files() Files {
	m := metaData{UUID: uuid(d.Hostname), Hostname: d.Hostname}
	for i, key := range d.SSHKeys {
		if m.PublicKeys == nil {
			m.PublicKeys = make(map[string]string)
		}
		m.PublicKeys[fmt.Sprintf("key-%04d", i)] = key // readers sort the keys by name
	}
	files := Files{userDataPath: d.UserData}
	if len(d.Network) > 0 {
		files[networkPath] = d.Network
		m.Network = &networkConfig{"/content/0000"}
	}
	text, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		panic("configdrive: encode meta-data: " + err.Error()) // strings always encode
	}
	files[metaDataPath] = append(text, '\n')
	return files
}

// uuid derives a UUID from a name (version 8 of RFC 9562).
func uuid(name string) string {
	sum := sha256.Sum256([]byte("strake config drive\x00" + name))
	sum[6] = sum[6]&0x0f | 0x80
	sum[8] = sum[8]&0x3f | 0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", sum[:4], sum[4:6], sum[6:8], sum[8:10], sum[10:16])
}

// Write writes an ISO 9660 image if path ends in .iso, and otherwise a directory. It replaces an
// existing image atomically. If the user-data has a join token or a join key, only the owner can read the
// image or the files, and only root the user-data of a mounted image.
func (f Files) Write(path string) error {
	if !strings.EqualFold(filepath.Ext(path), ".iso") {
		return f.writeDir(path)
	}
	if err := atomicfile.WriteFunc(path, f.WriteImage, atomicfile.Options{Mode: f.mode(), Sync: true}); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// writeDir writes the files to a directory, which it creates if necessary. It does not
// remove other files.
func (f Files) writeDir(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	for _, name := range f.names() {
		local := filepath.FromSlash(name)
		if err := root.MkdirAll(filepath.Dir(local), 0o755); err != nil {
			return err
		}
		if f.isSecret() { // WriteFile would keep the mode of an old file
			if err := root.Remove(local); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		if err := root.WriteFile(local, f[name], f.mode()); err != nil {
			return err
		}
	}
	return nil
}

func (f Files) isSecret() bool { return cloudconfig.HasJoinSecret(f[userDataPath]) }

func (f Files) mode() fs.FileMode {
	if f.isSecret() {
		return 0o600
	}
	return 0o644
}

func (f Files) names() []string { return slices.Sorted(maps.Keys(f)) }

// check validates the paths.
func (f Files) check() error {
	for name := range f {
		if !fs.ValidPath(name) || name == "." {
			return fmt.Errorf("%w: invalid path %q", ErrFiles, name)
		}
		if strings.Count(name, "/") >= maxDepth {
			return fmt.Errorf("%w: %q has too many directories", ErrFiles, name)
		}
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			if _, ok := f[dir]; ok {
				return fmt.Errorf("%w: %q is both a file and a directory", ErrFiles, dir)
			}
		}
	}
	return nil
}
