package netns

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"
)

func TestACensusSeesStartsAndEndsAtOnceAndReadsOldContainersRarely(t *testing.T) {
	process := Namespace(t.TempDir())
	link := process.file("ns/net")
	if err := errors.Join(os.Mkdir(process.file("ns"), 0o755), os.Mkdir(process.file("net"), 0o755), os.Symlink("net:[1]", link)); err != nil {
		t.Fatal(err)
	}
	find := func(string) (container, bool) {
		c := container{service: "web.service", namespace: process}
		return c, !c.hasEnded()
	}
	var census Census
	look := func(step string, second int64, want string, addresses ...string) {
		t.Helper()
		trie := ""
		for _, addr := range append(addresses, "127.0.0.1") {
			trie += "|-- " + addr + "\n /32 host LOCAL\n"
		}
		if err := os.WriteFile(process.file("net/fib_trie"), []byte(trie), 0o644); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(census.update(time.Unix(second, 0), []string{"7"}, find)["web.service"]); got != want {
			t.Errorf("%s: got %s, want %s", step, got, want)
		}
	}
	look("no network yet", 0, "[]")
	look("first network", 5, "[10.0.0.1]", "10.0.0.1")
	look("second network", 7, "[10.0.0.1 10.1.0.1]", "10.0.0.1", "10.1.0.1")
	look("settled", 16, "[10.0.0.1 10.1.0.1]", "10.2.0.1")
	look("read again", 17, "[10.2.0.1]", "10.2.0.1")
	if err := os.Remove(link); err != nil {
		t.Fatal(err)
	}
	look("ended, while conmon runs", 18, "[]", "10.2.0.1")
	if len(census.known) > 0 {
		t.Errorf("got %v after the end, want no memory", census.known)
	}
}

func TestTheServiceOfAProcessIsTheFirstInItsControlGroup(t *testing.T) {
	for groups, want := range map[string]string{
		"0::/system.slice/web.service/runtime\n":                                  "web.service",
		"0::/system.slice/system-web.slice/web@1.service\n":                       "web@1.service",
		"4:cpu:/other.service\n1:name=systemd:/system.slice/web.service\n0::/\n":  "web.service",
		"0::/user.slice/user-1000.slice/user@1000.service/app.slice/db.service\n": "user@1000.service",
		"0::/machine.slice/libpod-conmon-1234.scope\n":                            "",
		"": "",
	} {
		if got := serviceOf(groups); got != want {
			t.Errorf("%q: got %q, want %q", groups, got, want)
		}
	}
}
