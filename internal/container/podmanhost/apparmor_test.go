package podmanhost_test

import (
	"testing"
	"testing/fstest"

	"github.com/strakeproject/strake/internal/container/podmanhost"
)

func TestTheProfileOfCrunBlocksSignalsUntilARuleAllowsThem(t *testing.T) {
	const (
		debian = "containers-default-0.62.2 (enforce)\ncrun (unconfined)\n"
		rule   = "signal peer=@{profile_name}//&{crun,podman},\n"
	)
	for _, c := range []struct {
		runtime, profiles, addition string
		want                        bool
	}{
		{"crun", debian, "", true},
		{"crun", debian, rule, false},
		{"crun", debian, "# " + rule, true},
		{"crun", "containers-default-0.62.2 (enforce)\n", "", false},
		{"runc", debian, "", false},
	} {
		root := fstest.MapFS{
			"usr/bin/" + c.runtime:                      {},
			"sys/kernel/security/apparmor/profiles":     {Data: []byte(c.profiles)},
			"etc/apparmor.d/abstractions/base.d/podman": {Data: []byte(c.addition)},
		}
		if got := podmanhost.AppArmorBlocksSignals(root); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
