package quadlet_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

func TestFindBypassNamesWhatNoFirewallSees(t *testing.T) {
	const (
		container = "[Container]\nImage=web\n"
		onNetwork = container + "Network=x.network\n"
		onVolume  = container + "Volume=x.volume:/data\n"
	)
	allow := []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/32")}
	for _, c := range []struct{ name, text, file, want string }{
		{"a.container", container + "Network=host", "", ""},
		{"a.container", container + "Exec=echo macvlan", "", ""},
		{"a.container", onNetwork, "[Network]\nInternal=true", ""},
		{"a.container", onNetwork, "[Network]\nDriver=macvlan", "its network systemd-x bypasses"},
		{"a.container", onNetwork, "[Network]\nDriver=ipvlan", "its network systemd-x bypasses"},
		{"a.container", onNetwork, "[Network]\nOptions=mtu=1400,mode=unmanaged", "its network systemd-x bypasses"},
		{"a.container", container + "Network=ns:/run/netns/lan", "", "network namespace"},
		{"a.container", container + "PodmanArgs=--cgroup-parent=system.slice", "", "slice of the machine"},
		{"a.container", onVolume, "[Volume]\nType=tmpfs\nDevice=tmpfs", ""},
		{"a.container", onVolume, "[Volume]\nDriver=image\nImage=web", ""},
		{"a.container", onVolume, "[Volume]\nDriver=rclone", "the driver rclone"},
		{"a.container", onVolume, "[Volume]\nType=nfs\nDevice=:/srv\nOptions=addr=198.51.100.7,rw", "mounts :/srv from"},
		{"a.container", onVolume, "[Volume]\nType=nfs\nDevice=:/srv\nOptions=addr=192.0.2.7,rw", ""},
		{"a.container", onVolume, "[Volume]\nType=nfs\nDevice=:/srv\nOptions=addr=nas,clientaddr=192.0.2.7", "mounts :/srv from"},
		{"a.container", onVolume, "[Volume]\nType=cifs\nDevice=//192.0.2.7/media", ""},
		{"a.container", onVolume, "[Volume]\nType=cifs\nDevice=//nas/media", "mounts //nas/media from"},
		{"srv.mount", "[Mount]\nWhat=nas:/srv\nWhere=/srv", "", "mounts nas:/srv from"},
		{"srv.mount", "[Mount]\nWhat=[2001:db8::7]:/srv\nWhere=/srv\nType=nfs4", "", ""},
		{"srv.mount", "[Mount]\nWhat=/dev/sdb\nWhere=/srv", "", ""},
		{"a.service", "[Service]\nExecStart=/usr/bin/curl https://example.com", "", ""},
		{"a.service", "[Service]\nExecStart=/usr/bin/docker run -p 80:80 web", "", ""},
		{"a.service", "[Service]\nExecStart=/usr/bin/podman run --network=host web", "", ""},
		{"a.service", "[Service]\nExecStart=/usr/bin/docker run \\\n  --net=host web", "", "Docker runs"},
		{"a.service", "[Service]\nExecStart=/usr/bin/docker compose up", "", "Docker may"},
		{"a.service", "[Service]\nExecStart=true\nExecStop=systemd-run notify", "", "systemd-run"},
		{"a.service", "[Service]\nExecStartPre=mount -t nfs nas:/srv /srv", "", "mounts from"},
		{"a.service", "[Service]\nPAMName=login", "", "login of root"},
		{"a.service", "[Service]\nPAMName=login\nUser=ann", "", ""},
	} {
		f, err := unit.Parse([]byte(c.text + "\n"))
		if err == nil && c.file != "" {
			name := "x." + strings.ToLower(c.file[1:strings.Index(c.file, "]")])
			f, err = f.WithFiles(map[string]string{name: c.file + "\n"})
		}
		if err != nil {
			t.Fatal(err)
		}
		got := quadlet.FindBypass(unit.Unit{Name: c.name, File: f}, allow)
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s\n%s\ngot %q, want %q", c.text, c.file, got, c.want)
		}
	}
}
