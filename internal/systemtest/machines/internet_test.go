//go:build linux

package machines_test

import (
	"context"
	"os/exec"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

// rented is a site of rented servers m1, m2, ... at 203.0.113.1, 203.0.113.2, ... The outside host routes
// all their packets, and has the clients.
type rented struct {
	*site
	internet *netlab.Internet
	outside  *netlab.Host
}

// bootRented boots a machine for each access. The text config is their /etc/strake.yaml.
func bootRented(t *testing.T, config string, access []netlab.Access, adjust ...func(*machinelab.Config)) *rented {
	debianRoot(t)
	internet, err := netlab.NewInternet(1)
	ok(t, err)
	t.Cleanup(internet.Close)
	r := &rented{site: &site{T: t}, internet: internet, outside: internet.Outside()}
	addHost := func(name string) (*netlab.Host, error) { return internet.AddHost(name, access[len(r.hosts)]) }
	r.bootAll(len(access), addHost, func(c *machinelab.Config) {
		if config != "" {
			c.Files["/etc/strake.yaml"] = machinelab.File{Content: config}
		}
		for _, f := range adjust {
			f(c)
		}
	})
	return r
}

// powerOff also cuts the cables. Otherwise the kernel would close the connections of the machine.
func (r *rented) powerOff(i int) {
	r.internet.Set(r.hosts[i], netlab.Link{Cut: true})
	r.machines[i].PowerOff()
}

// powerOn also ends all faults of the machine's link.
func (r *rented) powerOn(i int) {
	r.internet.Set(r.hosts[i], netlab.Link{})
	ok(r.T, r.machines[i].PowerOn(limited(r.T)))
}

// fromOutside runs a shell command on the outside host, and returns its output. The command has the
// programs and the files of the test.
func (r *rented) fromOutside(command string) (string, error) {
	ctx, cancel := context.WithTimeout(r.Context(), enough)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", command)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"} // without the variables for a proxy
	var out []byte
	err := r.outside.Do(func() (err error) {
		out, err = cmd.CombinedOutput()
		return err
	})
	return string(out), err
}
