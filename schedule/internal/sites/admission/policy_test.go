//go:build linux

package admission

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/net/privatenet"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var (
	privateAddr = netip.MustParseAddr("10.244.2.239")
	overlayAddr = netip.MustParseAddr("10.244.2.5")
	clientAddr  = netip.MustParseAddr("10.88.0.7")
)

func container(t *testing.T, name, application, machine, lines string) record.Unit {
	f, err := unit.Parse([]byte("[Container]\nImage=x\n" + lines + "\n"))
	if err == nil {
		f, err = f.WithFiles(map[string]string{"wide.network": "[Network]\nDriver=overlay\n"})
	}
	if err != nil {
		t.Fatal(err)
	}
	u, err := record.Unit{Name: name, Application: record.ApplicationName(application), Machine: machine}.WithFile(f)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

// statesOf has a state on m2 for one unit.
func statesOf(name string, s unit.State) func(string) []record.UnitState {
	return func(other string) []record.UnitState {
		if other != name {
			return nil
		}
		return []record.UnitState{{Unit: name, Machine: "m2", State: s}}
	}
}

func reaches(a privatenet.Admission, to netip.Addr) bool {
	isClosed := slices.ContainsFunc(a.Servers, func(s privatenet.Server) bool { return s.Addr == to })
	return !isClosed || slices.ContainsFunc(a.Groups, func(g privatenet.Group) bool {
		return slices.Contains(g.Clients, clientAddr) && slices.Contains(g.Servers, to)
	})
}

func TestAServerAdmitsItsApplicationItsNetworksAndThoseThatItNames(t *testing.T) {
	const own = "\n[X-Fleet]\nAdmit=own"
	for _, c := range []struct {
		kind                    string
		serverOf, serverLines   string
		clientOf, clientLines   string
		atPrivate, atOwnAddress bool
	}{
		{"the same application", "pay", own, "pay", "", true, true},
		{"another application", "pay", own, "blog", "", false, false},
		{"no application", "pay", own, "", "", false, false},
		{"both without an application", "", own, "", "", true, true},
		{"the same network", "pay", "Network=shared" + own, "blog", "Network=shared", true, true},
		{"the same overlay", "pay", "Network=wide.network" + own, "blog", "Network=wide.network", true, true},
		{"another network", "pay", "Network=wide.network" + own, "blog", "Network=shared", false, false},
		{"Podman's default network", "pay", "Network=podman" + own, "blog", "Network=podman", false, false},
		{"a server on flannel", "pay", "Network=flannel" + own, "blog", "", false, true},
		{"a named application", "pay", "[X-Fleet]\nAdmit=shop blog", "blog", "", true, true},
		{"the own beside a named one", "pay", "[X-Fleet]\nAdmit=shop", "pay", "", true, true},
		{"all", "pay", "[X-Fleet]\nAdmit=all", "blog", "", true, true},
		{"a file of an earlier release", "pay", "", "blog", "", true, true},
	} {
		units := []record.Unit{
			container(t, "db.container", c.serverOf, "m2", c.serverLines),
			container(t, "web@.container", c.clientOf, "", c.clientLines),
			container(t, "web@1.container", c.clientOf, "m1", c.clientLines),
		}
		p := newPolicy("m1", units, statesOf("db.container", unit.State{Private: privateAddr, Address: overlayAddr}), policy{})
		a := p.admission(clientAddresses{"web@1.service": {clientAddr}})
		if got, want := fmt.Sprint(reaches(a, privateAddr), reaches(a, overlayAddr)), fmt.Sprint(c.atPrivate, c.atOwnAddress); got != want {
			t.Errorf("%s: got %s, want %s", c.kind, got, want)
		}
	}
}

func TestOnlyAPortThatIsPublishedForAllStaysOpen(t *testing.T) {
	ports := "PublishPort=" + strings.Join([]string{"2525:25", "127.0.0.1:8080:80", "5432:5432"}, "\nPublishPort=")
	units := []record.Unit{container(t, "db.container", "pay", "m2", ports+"\n[X-Fleet]\nAdmit=own\nPrivatePorts=yes")}
	for isPublic, want := range map[bool]string{false: "[2525 25 5432]", true: "[2525 25]"} {
		p := newPolicy("m1", units, statesOf("db.container", unit.State{Private: privateAddr, KeepsPortsPrivate: isPublic}), policy{})
		if got := fmt.Sprint(p.Servers[0].Open); got != want {
			t.Errorf("on a public machine %v: got %s, want %s", isPublic, got, want)
		}
	}
}

func TestAPrivateAddressStaysClosedWhileItsUnitOrTheDaemonRestarts(t *testing.T) {
	db := container(t, "db.container", "pay", "m2", "[X-Fleet]\nAdmit=own")
	file := filepath.Join(t.TempDir(), "policy")
	if err := newPolicy("m1", []record.Unit{db}, statesOf(db.Name, unit.State{Private: privateAddr}), policy{}).save(file); err != nil {
		t.Fatal(err)
	}
	earlier, _ := readPolicy(file)
	moved, heir := db, container(t, "a.container", "blog", "m2", "")
	moved.Machine = "m3"
	for _, c := range []struct {
		kind   string
		units  []record.Unit
		isOpen bool
	}{
		{"it restarts", []record.Unit{db}, false},
		{"it has moved", []record.Unit{moved}, true},
		{"it is destroyed", nil, true},
		{"an earlier name has the address", []record.Unit{heir, db}, true},
		{"a later name has the address", []record.Unit{db, heir}, true},
	} {
		p := newPolicy("m1", c.units, statesOf(heir.Name, unit.State{Private: privateAddr}), earlier)
		if got := reaches(p.admission(nil), privateAddr); got != c.isOpen {
			t.Errorf("%s: got open %v, want %v", c.kind, got, c.isOpen)
		}
	}
}

func TestAServiceKeepsItsAddressesUntilAnotherHasThem(t *testing.T) {
	p := policy{Clients: map[string][]string{"web.service": {"a"}}}
	c := clientAddresses{}
	c.update(map[string][]netip.Addr{"web.service": {clientAddr}}, p)
	for _, step := range []struct {
		running map[string][]netip.Addr
		want    string
	}{
		{nil, "map[web.service:[10.88.0.7]]"},
		{map[string][]netip.Addr{"other.service": {clientAddr}}, "map[other.service:[10.88.0.7]]"},
		{nil, "map[]"},
	} {
		c.update(step.running, p)
		if got := fmt.Sprint(c); got != step.want {
			t.Errorf("with %v: got %s, want %s", step.running, got, step.want)
		}
	}
}
