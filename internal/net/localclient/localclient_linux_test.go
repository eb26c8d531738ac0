package localclient

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
)

func TestAPathTellsAContainerFromAService(t *testing.T) {
	id, other := strings.Repeat("a1", 32), strings.Repeat("b2", 32)
	for cgroup, want := range map[string]Place{
		"/": {},
		"/user.slice/user-0.slice/session-3.scope":                                                {},
		"/system.slice/docker.service":                                                            {Service: "docker.service"},
		"/system.slice/_cpu.service":                                                              {Service: "cpu.service"},
		"/system.slice/system-buildah.slice/buildah@1.service":                                    {Service: "buildah@1.service"},
		"/system.slice/" + id + "-12.service":                                                     {Service: id + "-12.service"},
		"/system.slice/web.service/.control":                                                      {Service: "web.service"},
		"/system.slice/web.service/libpod-payload-" + id:                                          {Service: "web.service", InContainer: true, PodmanID: id},
		"/machine.slice/machine-libpod_pod_" + other + ".slice/libpod-" + id + ".scope/container": {InContainer: true, PodmanID: id},
		"/machine.slice/libpod-" + id + ".scope/system.slice/web.service":                         {InContainer: true, PodmanID: id},
		"/system.slice/docker-" + other + ".scope/libpod-" + id + ".scope":                        {InContainer: true},
		"/docker/buildkit/x1":                                                                     {InContainer: true},
		"/system.slice/crun-buildah-buildah123.scope":                                             {InContainer: true},
		"/machine.slice/systemd-nspawn@a.service/payload/x":                                       {Service: "systemd-nspawn@a.service", InContainer: true},
		"/lxc.payload.a/system.slice/web.service":                                                 {InContainer: true},
	} {
		if got := Locate(cgroup); got != want {
			t.Errorf("%s: got %+v, want %+v", cgroup, got, want)
		}
	}
}

func TestOnlyAContainerInsideOfTheOwnOneCounts(t *testing.T) {
	own := "/system.slice/docker-" + strings.Repeat("a1", 32) + ".scope"
	for group, want := range map[string]bool{own: false, own + "/init.scope": false, own + "/docker/b": true, own + "x": true} {
		if got := Locate(below(own+"/strake.service", group)).InContainer; got != want {
			t.Errorf("%s: got %v, want %v", group, got, want)
		}
	}
}

func TestASocketHasItsUserAndItsGroup(t *testing.T) {
	found := make(chan Socket, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		s, err := SocketOf(r)
		if err != nil {
			t.Error(err)
		}
		found <- s
	}))
	defer server.Close()
	conn, err := net.Dial("tcp", server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	s := <-found
	var cgroups Cgroups
	if group, err := cgroups.Of(s); int(s.User) != os.Getuid() || group != "/" || err != nil {
		t.Errorf("got the user %d, the group %q and %v, want this process", s.User, group, err)
	}
	conn.Close()
	s.cgroup = 0
	if group, err := cgroups.Of(s); err == nil {
		t.Errorf("got the group %q for a socket without a known group or a process, want an error", group)
	}
}
