//go:build linux

package netboot_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/cloudconfig/netboot"
)

func readList(t *testing.T, text string) string {
	dir := t.TempDir()
	writeFile(t, dir+"/list", text)
	writeFile(t, dir+"/good.yaml", "#cloud-config\n")
	writeFile(t, dir+"/typo.yaml", "#cloud-config\n\nssh_authorised_keys: []\n")
	writeFile(t, dir+"/named.yaml", "#cloud-config\nhostname: other\n")
	machines, err := netboot.ReadList(dir + "/list")
	if err != nil {
		return strings.ReplaceAll(err.Error(), dir+"/", "")
	}
	got := ""
	for _, m := range machines {
		got += fmt.Sprintf("%s %s %s %q;", m.MAC, m.Name, m.Disk, m.UserData)
	}
	return got
}

func TestReadListTakesTheUsualSpellings(t *testing.T) {
	const want = `52:54:00:12:34:ab a /dev/sda "#cloud-config\n";52:54:00:12:34:ac b.example /dev/disk/by-path/pci-0000:00:1f.2-ata-1 "";`
	for _, text := range []string{
		"52:54:00:12:34:ab a /dev/sda good.yaml\n52:54:00:12:34:ac b.example /dev/disk/by-path/pci-0000:00:1f.2-ata-1\n",
		"\ufeff# rack 1\r\n\r\n 52-54-00-12-34-AB\ta\t/dev/sda\t./good.yaml # top\r\n5254.0012.34ac\u00a0b.example  /dev/disk/by-path/pci-0000:00:1f.2-ata-1",
		"5254001234AB a /dev/sda good.yaml\r52:54:00:12:34:ac b.example /dev/disk/by-path/pci-0000:00:1f.2-ata-1 \r",
	} {
		if got := readList(t, text); got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

func TestReadListNamesTheLineOfEachMistake(t *testing.T) {
	const first = "52:54:00:00:00:01 a /dev/sda\n"
	for text, want := range map[string]string{
		"# nothing\n":           "list lists no machine",
		"\xff\xfe5\x002\x00":    "list: the file is not plain text",
		"x\n" + first + "y\n":   "\"x\"\nlist:3: expected MAC NAME DISK",
		"MAC NAME DISK\n":       `list:1: invalid MAC address "MAC"`,
		first + first:           "list:2: the MAC address 52:54:00:00:00:01 already belongs to a",
		"52:54:00:00:00:01,a,b": "list:1: expected MAC NAME DISK",

		first + "52:54:00:00:00:02 A /dev/sda":    "list:2: the name A already belongs to 52:54:00:00:00:01",
		"ff:ff:ff:ff:ff:ff a /dev/sda":            "is not the MAC address of an Ethernet card",
		"52:54:00:00:00:01 $(reboot) /dev/sda":    "list:1: invalid name",
		"52:54:00:00:00:01 a sda":                 "list:1: invalid disk",
		"52:54:00:00:00:01 a /dev/../etc/passwd":  "list:1: invalid disk",
		"52:54:00:00:00:01 a /dev/%H":             "list:1: invalid disk",
		"52:54:00:00:00:01 a /dev/sda no.yaml":    "list:1: open no.yaml: no such file",
		"52:54:00:00:00:01 a /dev/sda typo.yaml":  "list:1: typo.yaml: line 3: warning: unrecognized key",
		"52:54:00:00:00:01 a /dev/sda named.yaml": `list:1: named.yaml sets the host name "other"`,
	} {
		contains(t, readList(t, text), want)
	}
}
