package podman_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit/internal/podman"
)

var ann = podman.Account{
	Name: "ann", Group: "staff",
	UIDs: []podman.Range{{First: 1000, Count: 1}, {First: 100000, Count: 2000}, {First: 500000, Count: 100}},
	GIDs: []podman.Range{{First: 50, Count: 1}, {First: 200000, Count: 65536}},
}

// asAnn takes and returns lines such as "Container.Image=x".
func asAnn(name, lines string) string {
	options := []podman.Option{{Section: "X-Fleet", Name: "Owner", Value: "ann"}}
	for line := range strings.SplitSeq(lines, "\n") {
		key, value, _ := strings.Cut(line, "=")
		section, key, _ := strings.Cut(key, ".")
		options = append(options, podman.Option{Section: section, Name: key, Value: value})
	}
	b := podman.NewBundle(name, options, nil, nil)
	p, err := b.AsOwner(b.Parts[0], ann, func() bool { return b.Parts[0].ImageName() == "with-user" })
	if err != nil {
		return err.Error()
	}
	lines = ""
	for _, o := range p.Options {
		lines += fmt.Sprintf("%s.%s=%s\n", o.Section, o.Name, o.Value)
	}
	return lines
}

// The maps are those of "--userns" and "--uidmap" in podman-run(1).
func TestAnOwnerGetsWhatRootlessPodmanGives(t *testing.T) {
	for _, c := range [][3]string{
		{"a.container", "Container.Image=x", "=--uidmap=0:1000:1 --uidmap=1:100000:2000 --uidmap=2001:500000:100 --gidmap=0:50:1 --gidmap=1:200000:65536\n"},
		{"a.container", "Container.UserNS=keep-id", "=--user=1000:50\nContainer.PodmanArgs=--uidmap=0:100000:1000 --uidmap=1000:1000:1 --uidmap=1001:101000:1000 --uidmap=2001:500000:100 " +
			"--gidmap=0:200000:50 --gidmap=50:50:1 --gidmap=51:200050:65486\n"},
		{"a.container", "Container.PodmanArgs=--userns keep-id:uid=5000,gid=0\nContainer.User=7", "Container.User=7\nContainer.PodmanArgs=--uidmap=0:100000:2000 --uidmap=2000:500000:100 --uidmap=5000:1000:1 --gidmap=0:50:1 "},
		{"a.container", "Container.UserNS=keep-id\nContainer.Image=with-user", "=with-user\nContainer.PodmanArgs=--group-add=50\nContainer.PodmanArgs=--uidmap=0:100000:1000 "},
		{"a.container", "Container.UserNS=nomap", "=--uidmap=0:100000:2000 --uidmap=2000:500000:100 --gidmap=0:200000:65536\n"},
		{"a.container", "Container.UIDMap=33:0:1\nContainer.UIDMap=0:1:33", "=--uidmap=0:100000:33 --uidmap=33:1000:1 --gidmap=0:200000:33 --gidmap=33:50:1\n"},
		{"a.container", "Container.UIDMap=+u9:@%U", "=--uidmap=0:100000:9 --uidmap=9:1000:1 --uidmap=10:100009:1991 --uidmap=2001:500000:100 --gidmap=0:50:1 "},
		{"a.container", "Container.UIDMap=0:1:65536", "a.container: the mapping 0:1:65536 needs IDs that the owner does not have"},
		{"a.container", "Container.UIDMap=all", `a.container: "all" is no mapping`},
		{"a.kube", "Kube.Yaml=a.yml", "Kube.UserNS=auto:uidmapping=0:1000:1,"},
		{"a.kube", "Kube.UserNS=keep-id", "does not work with Owner= in a .kube file"},
		{"a.volume", "Volume.User=33\nVolume.Group=0", "Volume.User=100032\nVolume.Group=50\n"},
		{"a.container", "Container.Network=pasta\nContainer.Exec=a %h %u:%g %t %%h $${HOME} ${HOME}", "Owner=ann\nContainer.Exec=a /home/ann ann:staff /run/user/1000 %%h $${HOME} /home/ann\n"},
		{"a.container", "Service.ExecStartPre=-mkdir %E/a", "=-setpriv --reuid=1000 --regid=50 --init-groups env HOME=/home/ann USER=ann mkdir /home/ann/.config/a\n"},
		{"a.container", "Service.ExecReload=podman kill -s HUP a", "Service.ExecReload=podman kill -s HUP a\n"},
		{"a.container", "Service.StateDirectory=a b", "USER=ann mkdir -p /home/ann/.local/state/a /home/ann/.local/state/b\n"},
	} {
		if got := asAnn(c[0], c[1]); !strings.Contains(got, c[2]) || strings.Contains(got, "keep-id\n") {
			t.Errorf("%s\ngot\n%s\nwant %s", c[1], got, c[2])
		}
	}
}

func FuzzMappings(f *testing.F) {
	f.Add("+1:@1000:1 g0:1:5", "keep-id:uid=3")
	f.Fuzz(func(t *testing.T, mappings, mode string) {
		got := asAnn("a.container", fmt.Sprintf("Container.UIDMap=%q\nContainer.UserNS=%q", mappings, mode))
		_, maps, _ := strings.Cut(got, "PodmanArgs=--uidmap=")
		for word := range strings.FieldsSeq("--uidmap=" + maps) {
			var inner, outer, count int
			if _, err := fmt.Sscanf(word, "--uidmap=%d:%d:%d", &inner, &outer, &count); err == nil && (outer < 1000 || count < 1 || outer+count > 500100) {
				t.Errorf("%q and %q give %s, which ann does not have", mappings, mode, word)
			}
		}
	})
}
