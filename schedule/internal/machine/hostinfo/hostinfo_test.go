//go:build linux

package hostinfo

import "testing"

func TestDefaultRoute(t *testing.T) {
	const header = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n"
	for _, tt := range []struct{ routes, want string }{
		{"", ""},
		{header, ""},
		{header + "eth0\t0010A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n", ""},
		{header + "wlan0\t00000000\t0110A8C0\t0003\t0\t0\t600\t00000000\t0\t0\t0\neth0\t00000000\t0110A8C0\t0003\t0\t0\t100\t00000000\t0\t0\t0\n", "eth0"},
	} {
		if got := defaultRoute([]byte(tt.routes)); got != tt.want {
			t.Errorf("got %q, want %q for\n%s", got, tt.want, tt.routes)
		}
	}
}

func TestMemTotal(t *testing.T) {
	if got, err := memoryField("MemTotal:       24626376 kB\nMemFree: 1 kB\n", "MemTotal"); got != 24626376<<10 || err != nil {
		t.Errorf("got %d, %v", got, err)
	}
	if _, err := memoryField("MemFree: 1 kB\n", "MemTotal"); err == nil {
		t.Error("got no error for a text without MemTotal")
	}
}

func TestReadDescribesThisMachine(t *testing.T) {
	c, err := capacity()
	if err != nil || c.CPU <= 0 || c.Memory <= 0 || c.Disk <= 0 {
		t.Errorf("got %+v, %v", c, err)
	}
}

func TestSystemdVersion(t *testing.T) {
	for output, want := range map[string]string{"systemd 252 (252.38-1~deb12u1)\n+PAM +AUDIT\n": "252", "": ""} {
		if got := systemdVersion(output); got != want {
			t.Errorf("got %q, want %q for %q", got, want, output)
		}
	}
}
