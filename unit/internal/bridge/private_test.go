package bridge_test

import (
	"fmt"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/strakeproject/strake/unit/internal/bridge"
)

func (m machine) reserve(subnet, unit string) string {
	addr, err := m.book().Reserve("overlay", netip.MustParsePrefix(subnet), unit)
	if err != nil {
		return err.Error()
	}
	return addr.String()
}

func TestAPrivateAddressStaysAndNoContainerGetsIt(t *testing.T) {
	m := newMachine(t)
	m.want(m.reserve("10.244.1.0/24", "db"), "10.244.1.239")
	m.create("overlay", "10.244.1.0/24")
	m.want(m.assign(bridge.Definition{Name: "overlay", NoIPAM: true}, "db"), "10.244.1.238")
	m.want(m.reserve("10.244.1.0/24", "web"), "10.244.1.237")
	m.want(m.reserve("10.244.1.0/24", "db"), "10.244.1.239")
	m.want(m.podmanRange("overlay"), "abc 10.244.1.2 10.244.1.236")
	m.want(m.reserve("10.244.7.0/24", "db"), "10.244.7.239")
}

func TestPrivateAddressesTakeAtMostHalfOfASubnet(t *testing.T) {
	m := newMachine(t)
	const subnet = "10.244.1.0/29"
	for i := range 3 {
		m.want(m.reserve(subnet, fmt.Sprint("web", i)), fmt.Sprint("10.244.1.", 6-i))
	}
	m.want(m.reserve(subnet, "late"), "other containers have half of the addresses in "+subnet)
	idle, err := m.book().Sweep(time.Now(), func(unit, _ string) bool { return unit != "web1" })
	m.ok(err)
	m.want(fmt.Sprint(idle), "[overlay]")
	m.want(m.reserve(subnet, "late"), "10.244.1.5")
}

func TestTheBookCreatesNoFolderThatOthersCanRead(t *testing.T) {
	m := newMachine(t)
	m.reserve("10.244.1.0/24", "db")
	info, err := os.Stat(m.book().Dir)
	m.ok(err)
	m.want(info.Mode().String(), "drwx------")
}
