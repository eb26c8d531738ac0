package subnetenv_test

import (
	"net/netip"
	"testing"

	"github.com/strakeproject/strake/internal/net/subnetenv"
)

func TestSubnetEnvHasTheFormOfFlanneld(t *testing.T) {
	env := subnetenv.File{
		Network: netip.MustParsePrefix("10.1.0.0/16"),
		Subnet:  netip.MustParsePrefix("10.1.76.0/24"),
		MTU:     1450,
	}
	const want = "FLANNEL_NETWORK=10.1.0.0/16\nFLANNEL_SUBNET=10.1.76.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=false\n"
	if got := env.String(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	back, err := subnetenv.Parse([]byte(want))
	if err != nil || back != env {
		t.Errorf("Parse(%q) = %+v, %v, want %+v", want, back, err, env)
	}
	for _, bad := range []string{"", "FLANNEL_SUBNET=10.1.76.1\n", "FLANNEL_SUBNET=fd00::1/64\n", want + "FLANNEL_MTU=x\n"} {
		if e, err := subnetenv.Parse([]byte(bad)); err == nil {
			t.Errorf("Parse(%q) = %+v, want an error", bad, e)
		}
	}
}

func FuzzParseSubnetEnv(f *testing.F) {
	f.Add([]byte("FLANNEL_NETWORK=10.1.0.0/16\nFLANNEL_SUBNET=10.1.76.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=false\n"))
	f.Add([]byte("# x\nFLANNEL_SUBNET=0.0.0.0/0\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		env, err := subnetenv.Parse(data)
		if err != nil || !env.Network.IsValid() {
			return
		}
		back, err := subnetenv.Parse([]byte(env.String()))
		if err != nil || back != env {
			t.Errorf("%q became %+v and then %+v, %v", data, env, back, err)
		}
	})
}
