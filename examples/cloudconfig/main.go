// Command cloudconfig shows how to use package cloudconfig on a developer's machine:
//
//	go run ./examples/cloudconfig
//
// The program has three parts:
//
//  1. Validate two configurations, as a CI pipeline does.
//  2. Write the config drives of a cluster with three machines.
//  3. Apply the first config drive to an image in a directory. A second run changes nothing.
//
// With -out DIR, the drives and the image remain in DIR.
//
// examples/systemd contains the units that run coreos-cloudinit at boot: first with the
// configuration of the platform, and then with the configuration of the user. A udev rule starts
// user-configdrive.service when a config drive is attached.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/cluster"
	"github.com/strakeproject/strake/cloudconfig/configdrive"
	"github.com/strakeproject/strake/cloudconfig/datasource"
)

func main() {
	out := flag.String("out", "", "write the results to this `directory`")
	flag.Parse()
	if err := run(context.Background(), *out, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "cloudconfig:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, out string, w io.Writer) error {
	if out == "" {
		dir, err := os.MkdirTemp("", "cloudconfig-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		out = dir
	}
	fmt.Fprintln(w, "== validate")
	validate(w, mistaken)
	validate(w, template)

	fmt.Fprintln(w, "== three drives")
	drives, err := writeDrives(out)
	if err != nil {
		return err
	}
	for _, drive := range drives {
		fmt.Fprintln(w, filepath.Base(drive))
	}

	for _, title := range []string{"apply", "apply again"} {
		fmt.Fprintln(w, "==", title)
		if err := apply(ctx, drives[0], out, w); err != nil {
			return err
		}
	}
	return nil
}

// mistaken is a configuration with typical mistakes.
const mistaken = `#cloud-config
hostnme: core1
coreos:
  update:
    reboot-strategy: sometimes
  units:
    - name: etcd2.service
      command: launch
`

// template is the configuration of a cluster. The placeholders are replaced for each machine.
const template = `#cloud-config
hostname: <HOSTNAME>
write_files:
  - path: /etc/motd
    content: |
      This is <HOSTNAME>.
coreos:
  etcd2:
    name: <HOSTNAME>
    advertise-client-urls: http://<IP>:2379
    initial-advertise-peer-urls: http://<IP>:2380
    listen-client-urls: http://0.0.0.0:2379
    listen-peer-urls: http://<IP>:2380
  fleet:
    public-ip: <IP>
  units:
    - name: etcd2.service
      command: start
    - name: fleet.service
      command: start
`

// validate prints the report for a configuration.
func validate(w io.Writer, text string) {
	report := cloudconfig.Validate([]byte(text))
	if len(report) == 0 {
		fmt.Fprintln(w, "nothing to remark")
	}
	for _, entry := range report {
		fmt.Fprintln(w, entry)
	}
}

// writeDrives writes a config drive for each machine of a cluster. It returns the paths.
func writeDrives(dir string) ([]string, error) {
	machines, err := cluster.Machines("core", 3, netip.MustParseAddr("192.168.15.101"))
	if err != nil {
		return nil, err
	}
	c := cluster.Cluster{Machines: machines}
	configs, err := c.Render([]byte(template))
	if err != nil {
		return nil, err
	}
	var paths []string
	for i, m := range machines {
		path := filepath.Join(dir, m.Name+".iso")
		drive := configdrive.Drive{UserData: configs[i], Hostname: m.Name}
		if err := drive.Files().Write(path); err != nil {
			return nil, err
		}
		paths = append(paths, path)
	}
	return paths, nil
}

// apply applies a config drive to an image in dir. A machine with this drive applies it in the
// same way at boot.
func apply(ctx context.Context, drive, dir string, w io.Writer) error {
	source := datasource.ConfigDrive(drive)
	data, err := source.UserData(ctx)
	if err != nil {
		return err
	}
	meta, err := source.Metadata(ctx)
	if err != nil {
		return err
	}
	user, err := cloudconfig.Read(data, meta.Addresses)
	if err != nil {
		return err
	}
	image := filepath.Join(dir, "root")
	if err := os.MkdirAll(image, 0o755); err != nil {
		return err
	}
	root, err := os.OpenRoot(image)
	if err != nil {
		return err
	}
	defer root.Close()
	plan, err := cloudconfig.NewPlan(cloudconfig.Merge(user.Config, meta.Config()), root.FS(), cloudconfig.Options{Image: true})
	if err != nil {
		return err
	}
	if len(plan.Steps) == 0 {
		fmt.Fprintln(w, "nothing to do")
	}
	return cloudconfig.Apply(ctx, plan, cloudconfig.Machine{Root: image, Progress: func(r cloudconfig.Result) {
		fmt.Fprintln(w, r.Step)
	}})
}
