// Package coreosinstall implements the program coreos-install.
package coreosinstall

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cloudconfig/install"
	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/cmd/internal/terminal"
)

type flags struct {
	Device      string `short:"d" placeholder:"DEVICE" help:"Whole disk or image file to overwrite. Required."`
	Channel     string `short:"C" placeholder:"CHANNEL" help:"Channel to install and follow. Default: GROUP of update.conf, or stable."`
	Release     string `short:"V" placeholder:"VERSION" help:"Version, or current. Default: the running version; with -C, current."`
	CloudConfig string `short:"c" placeholder:"FILE" help:"Cloud-config that the machine applies at each boot."`
	BaseURL     string `short:"b" placeholder:"URL" env:"BASE_URL" help:"URL or folder of one channel. Default: SERVER/CHANNEL."`
	Key         string `short:"k" placeholder:"FILE" help:"Public GPG key of the channel. Default: that of this image."`
	Image       string `short:"f" placeholder:"FILE" help:"Local image, raw or zstd, to install without a signature."`
	CopyNetwork bool   `short:"n" help:"Copy the network units of this system."`
	IfEmpty     bool   `help:"Refuse a disk with a partition table or file system."`
	DryRun      bool   `short:"y" help:"Download and check everything, but write nothing."`
	TempDir     string `short:"t" placeholder:"DIR" help:"Folder for the download. Default: TMPDIR, or /var/tmp."`
	Verbose     bool   `short:"v" help:"Log each step."`

	Version kong.VersionFlag `help:"Print the version of this program."`

	// These flags of CoreOS and Flatcar exist only to be refused with a reason.
	OEM          string `short:"o" hidden:""`
	Ignition     string `short:"i" hidden:""`
	Board        string `short:"B" hidden:""`
	Smallest     bool   `short:"s" hidden:""`
	Include      string `short:"I" hidden:""`
	Exclude      string `short:"e" hidden:""`
	DownloadOnly bool   `short:"D" hidden:""`
	BootEntry    bool   `short:"u" hidden:""`
}

const description = `Install Strake's operating system on a disk.

All data on the disk is lost. If a check fails, the exit status is 1 and the disk is unchanged.`

// Main runs the program and exits.
func Main() {
	var f flags
	parser := kong.Must(&f, kong.Name("coreos-install"), kong.Description(description), kong.Vars{"version": build.Line()})
	if completion.Print(os.Stdout, parser.Model, os.Getenv) {
		os.Exit(0)
	}
	_, err := parser.Parse(os.Args[1:])
	if err != nil {
		err = fmt.Errorf("%w, see coreos-install -h", err)
	} else {
		err = f.run()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "coreos-install:", terminal.Text(err.Error()))
		os.Exit(1)
	}
	os.Exit(0)
}

func (f flags) run() error {
	cfg, err := f.config()
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the process at once

	display := newDisplay(os.Stderr)
	cfg.Progress, cfg.Logger = display.progress, display.logger(slog.LevelWarn)
	if f.Verbose {
		cfg.Logger = display.logger(slog.LevelDebug)
	}
	result, err := install.Run(ctx, cfg)
	display.endLine()
	switch {
	case errors.Is(err, install.ErrIncomplete):
		return err
	case err != nil:
		return fmt.Errorf("%w\n%s is unchanged", err, f.Device)
	case f.DryRun:
		fmt.Printf("Dry run: Strake %s %s would be installed on %s\n", result.Channel, result.Version, f.Device)
	default:
		fmt.Printf("Success! Strake %s %s is installed on %s\n", result.Channel, result.Version, f.Device)
	}
	return nil
}

func (f flags) config() (cfg install.Config, err error) {
	for _, refused := range []struct {
		set          bool
		flag, reason string
	}{
		{f.OEM != "", "-o", "one image serves all platforms"},
		{f.Ignition != "", "-i", "the image has no Ignition, pass a cloud-config with -c"},
		{f.Board != "", "-B", "the image exists only for x86-64"},
		{f.Smallest, "-s", "name the disk with -d"},
		{f.Include != "", "-I", "name the disk with -d"},
		{f.Exclude != "", "-e", "name the disk with -d"},
		{f.DownloadOnly, "-D", "copy the folder of the channel, and name it with -b"},
		{f.BootEntry, "-u", "the firmware finds EFI/BOOT/BOOTX64.EFI without a boot entry"},
	} {
		if refused.set {
			return cfg, fmt.Errorf("%s is not supported: %s", refused.flag, refused.reason)
		}
	}
	if f.Device == "" {
		return cfg, errors.New("-d is required, see coreos-install -h")
	}
	if f.Release == "alpha" || f.Release == "beta" || f.Release == "stable" {
		if f.Channel != "" && f.Channel != f.Release {
			return cfg, fmt.Errorf("-V %s and -C %s name two channels", f.Release, f.Channel)
		}
		f.Channel, f.Release = f.Release, ""
	}
	cfg = install.Config{
		Device: f.Device, IfEmpty: f.IfEmpty, DryRun: f.DryRun, TempDir: f.TempDir, CopyNetwork: f.CopyNetwork,
		Channel: f.Channel, Version: f.Release, BaseURL: f.BaseURL, Keyring: f.Key, Image: f.Image, UserDataName: f.CloudConfig,
	}
	if f.CloudConfig != "" {
		if cfg.UserData, err = os.ReadFile(f.CloudConfig); err == nil && len(cfg.UserData) == 0 {
			err = fmt.Errorf("the cloud-config %s is empty", f.CloudConfig)
		}
	}
	return cfg, err
}
