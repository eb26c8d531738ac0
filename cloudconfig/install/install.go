//go:build linux

package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/host/oschannel"
)

// Config describes an installation. Only Device is required.
type Config struct {
	// Device is a whole disk, a loop or LVM device, or an existing file. It needs 8 GiB, in sectors of 512 bytes.
	Device string
	// IfEmpty refuses a device with a partition table or the signature of a file system, RAID or volume manager.
	IfEmpty bool
	// DryRun ends before the first write, after all checks.
	DryRun bool

	// Channel is the source of the image, and of the updates of the installed machine.
	// Default: GROUP of update.conf, or "stable".
	Channel string
	// Version is a version, or "current" for the newest one. Default: the running version if this system is the
	// image and Channel is empty, and otherwise "current".
	Version string
	// BaseURL is the URL or path of the folder of one channel. Default: SERVER of update.conf, and Channel below it.
	BaseURL string
	// Keyring is a file with the public keys that may sign the channel. Default: the keys of the running image.
	Keyring string
	// Image is a local disk image, raw or compressed with zstd. It replaces the download, and has no signature.
	Image string

	// UserData is a cloud-config or a script. The installed machine applies it at each boot.
	UserData []byte
	// UserDataName names UserData in errors, for example by its path. Default: no name.
	UserDataName string
	// CopyNetwork copies the files in /run/systemd/network and /etc/systemd/network to the installed machine.
	CopyNetwork bool

	// TempDir holds the download. Default: $TMPDIR, or /var/tmp.
	TempDir string
	// Root is the folder with the settings, network units and other disks of the running system. Default: "/".
	Root string
	// Progress receives the bytes that each stage has done. The total is negative if it is unknown. It may be nil.
	Progress func(stage Stage, done, total int64)
	// Logger receives warnings, and each step at the debug level. Default: no log.
	Logger *slog.Logger
}

// Stage is a part of an installation that takes time.
type Stage string

// The stages, in their order.
const (
	StageDownload Stage = "download"
	StageCheck    Stage = "check"
	StageWrite    Stage = "write"
)

// Result names what [Run] has installed, or would install.
type Result struct {
	Channel, Version string
}

var (
	// ErrInUse means that the system or another program uses the device. A retry is safe.
	ErrInUse = errors.New("in use")
	// ErrNotEmpty means that [Config.IfEmpty] has refused the device. A retry gives the same result.
	ErrNotEmpty = errors.New("not empty")
	// ErrIncomplete marks each error after the first write. The old content of the device is lost. A retry is safe.
	ErrIncomplete = errors.New("the installation is incomplete")
)

// toolTimeout limits each call of another program, and is long enough for an emulated machine.
const toolTimeout = 2 * time.Minute

// Run installs the operating system. After an error the device is unchanged, unless the error matches [ErrIncomplete].
func Run(ctx context.Context, cfg Config) (Result, error) {
	in, err := newInstaller(cfg)
	if err != nil {
		return Result{}, err
	}
	files, err := in.rootFiles()
	if err != nil {
		return Result{}, err
	}
	d, err := in.openDisk(ctx)
	if err != nil {
		return Result{}, err
	}
	defer d.Close()

	source, err := in.openSource(ctx, d)
	if err != nil {
		return Result{}, err
	}
	defer source.Close()
	root, err := in.tempFile()
	if err != nil {
		return Result{}, err
	}
	defer root.Close()
	img, err := in.checkImage(ctx, source, root, d)
	if err != nil {
		return Result{}, err
	}
	if err := in.addFiles(ctx, root, files); err != nil {
		return Result{}, fmt.Errorf("cannot prepare the partition %s: %w", rootName, in.explainFull(err))
	}
	if err := img.scanRoot(ctx); err != nil {
		return Result{}, err
	}
	result := Result{Channel: in.Channel, Version: img.table.version()}
	if in.DryRun {
		return result, nil
	}
	if err := d.checkPartitionsClosed(ctx); err != nil {
		return Result{}, err
	}
	if err := context.Cause(ctx); err != nil {
		return Result{}, err
	}

	if err := in.write(ctx, img, d); err != nil {
		return Result{}, fmt.Errorf("%s: %w: %w", in.Device, ErrIncomplete, err)
	}
	return result, nil
}

// installer is one installation. Its Config has all defaults filled in.
type installer struct {
	Config
}

func newInstaller(cfg Config) (*installer, error) {
	switch {
	case cfg.Device == "":
		return nil, errors.New("no device: name the disk to install on")
	case cfg.Image != "" && cfg.Keyring != "":
		return nil, errors.New("a local image has no signature for the key to verify: name the folder of its channel instead")
	}
	cfg.Root = cmp.Or(cfg.Root, "/")
	cfg.TempDir = cmp.Or(cfg.TempDir, os.Getenv("TMPDIR"), "/var/tmp")
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Progress == nil {
		cfg.Progress = func(Stage, int64, int64) {}
	}
	server, group, err := oschannel.Configured(cfg.Root)
	if err != nil {
		return nil, err
	}
	if cfg.Version == "" && cfg.Channel == "" && cfg.Image == "" && oschannel.IsImage(cfg.Root) {
		if cfg.Version, _, err = oschannel.Running(cfg.Root); err != nil {
			return nil, err
		}
	}
	if cfg.Version == "current" {
		cfg.Version = ""
	}
	if cfg.Version != "" {
		if err := oschannel.CheckVersion(cfg.Version); err != nil {
			return nil, err
		}
	}
	cfg.Channel = cmp.Or(cfg.Channel, group)
	if err := oschannel.CheckChannel(cfg.Channel); err != nil {
		return nil, err
	}
	if cfg.BaseURL == "" && cfg.Image == "" {
		if server == "" || server == "disabled" {
			return nil, errors.New("no server: name the URL of a channel, or set SERVER in /etc/coreos/update.conf")
		}
		cfg.BaseURL = strings.TrimRight(server, "/") + "/" + cfg.Channel
	}
	return &installer{cfg}, nil
}

// validateUserData refuses what coreos-cloudinit -validate refuses. That includes warnings, because a misspelled
// key can lock the owner out.
func (in *installer) validateUserData() error {
	invalid := strings.TrimSpace("invalid cloud-config " + in.UserDataName)
	switch userdata.KindOf(in.UserData) {
	case userdata.KindEmpty:
		in.Logger.Warn("no cloud-config: the machine gets no SSH key, unless it has a config drive")
	case userdata.KindIgnition:
		return errors.New(invalid + ": Ignition is not supported")
	}
	if report := cloudconfig.Validate(in.UserData); len(report) > 0 {
		return fmt.Errorf("%s:\n%s", invalid, strings.TrimSpace(report.String()))
	}
	return nil
}

// openSource opens the local image, or returns a verified download. For a download, it sets in.Version.
func (in *installer) openSource(ctx context.Context, d *disk) (*os.File, error) {
	if in.Image != "" {
		switch info, err := os.Stat(in.Image); {
		case err != nil:
			return nil, err
		case !info.Mode().IsRegular():
			return nil, fmt.Errorf("%s is not a regular file", in.Image)
		case os.SameFile(info, d.info):
			return nil, fmt.Errorf("%s is both the image and the device", in.Image)
		}
		return os.Open(in.Image)
	}
	const suffix = ".img.zst"
	channel := oschannel.Channel{URL: in.BaseURL, Keyring: in.Keyring}
	list, err := channel.List(ctx)
	if err != nil {
		return nil, err
	}
	newest := list.Newest(suffix)
	in.Version = cmp.Or(in.Version, newest)
	name := oschannel.Name(in.Version, suffix)
	switch {
	case newest == "":
		return nil, errors.New("the channel has no disk image")
	case list[name] == "":
		return nil, fmt.Errorf("the channel has no disk image of version %s: its current version is %s", in.Version, newest)
	}
	in.Logger.Debug("verified the signature of the list", "file", name, "sha256", list[name])
	f, err := in.tempFile()
	if err != nil {
		return nil, err
	}
	if err := channel.Fetch(ctx, list, name, f, func(done, total int64) { in.Progress(StageDownload, done, total) }); err != nil {
		f.Close()
		return nil, in.explainFull(err)
	}
	return f, nil
}

// tempFile returns a file without a name. Even a killed process thus leaves no download and no secret behind.
func (in *installer) tempFile() (*os.File, error) {
	f, err := os.CreateTemp(in.TempDir, "coreos-install-")
	if err != nil {
		return nil, fmt.Errorf("cannot create a temporary file: %w", err)
	}
	if err := os.Remove(f.Name()); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func (in *installer) explainFull(err error) error {
	if errors.Is(err, syscall.ENOSPC) {
		return fmt.Errorf("%s is too small for the image, choose another temporary folder: %w", in.TempDir, syscall.ENOSPC)
	}
	return err
}

// tool runs a program of the given Debian package. It also looks in the folders that only root has in its PATH.
func (in *installer) tool(ctx context.Context, pkg, input, name string, args ...string) (string, error) {
	for _, dir := range []string{"", "/usr/sbin/", "/sbin/"} {
		if path, err := exec.LookPath(dir + name); err == nil {
			in.Logger.Debug("running", "program", path, "args", args, "input", input)
			out, err := command.Pipe(ctx, toolTimeout, input, append([]string{path}, args...)...)
			if err != nil {
				err = fmt.Errorf("%s failed: %w", name, err)
			}
			return string(out), err
		}
	}
	return "", fmt.Errorf("%s is missing: install the package %s", name, pkg)
}

// procPath returns a path by which another program can open f.
func procPath(f *os.File) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()) }
