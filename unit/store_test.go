package unit_test

import (
	"testing"

	"github.com/strakeproject/strake/unit"
)

func TestOnlyAUnitThatMayBeOnTheHostsNetworkNeedsALineAboutTheStore(t *testing.T) {
	const onHost = "[Container]\nNetwork=host\n"
	for _, c := range []struct {
		name, text string
		files      map[string]string
		want       unit.StoreAccess
	}{
		{"a.container", "[Container]\nNetwork=app.network\n", nil, unit.StoreClosed},
		{"a.container", onHost, nil, unit.StoreUnstated},
		{"a.container", onHost + "[X-Fleet]\nStore=no\n", nil, unit.StoreClosed},
		{"a.container", onHost + "[X-Fleet]\nStore=yes\n", nil, unit.StoreOpen},
		{"a.container", onHost + "[Service]\nType=oneshot\n[X-Fleet]\nOnce=yes\n", nil, unit.StoreClosed},
		{"a.container", "[Container]\nPodmanArgs=--net host\n", nil, unit.StoreUnstated},
		{"a.container", "[Container]\nNetwork=container:agent\n", nil, unit.StoreUnstated},
		{"a.container", "[Container]\nNetwork=${NETWORK}\n", nil, unit.StoreUnstated},
		{"a.container", "[Container]\nNetwork=b.container\n", map[string]string{"b.container": onHost}, unit.StoreUnstated},
		{"a.container", "[Container]\nImage=a\n", map[string]string{"a.container.d/a.conf": onHost}, unit.StoreUnstated},
		{"a.pod", "[Pod]\nNetwork=host\n", nil, unit.StoreUnstated},
		{"a.kube", "[Kube]\nYaml=a.yaml\n", map[string]string{"a.yaml": "spec:\n  hostNetwork: true\n"}, unit.StoreUnstated},
		{"a.kube", "[Kube]\nYaml=a.yaml\n", map[string]string{"a.yaml": "spec:\n  hostNetwork: false\n"}, unit.StoreClosed},
		{"a.service", "[Service]\nExecStart=/usr/bin/docker run \\\n  --net=host confd\n", nil, unit.StoreUnstated},
		{"a.service", "[Service]\nExecStart=/usr/bin/docker run -p 80:80 web\nExecStartPost=etcdctl set /web host\n", nil, unit.StoreClosed},
	} {
		f, err := unit.Parse([]byte(c.text))
		if err == nil {
			f, err = f.WithFiles(c.files)
		}
		if err != nil {
			t.Fatal(err)
		}
		if o, _, err := unit.ParseOptions(c.name, f); o.Store != c.want || err != nil {
			t.Errorf("%q with %q: got %v and %v, want %v", c.text, c.files, o.Store, err, c.want)
		}
	}
}
