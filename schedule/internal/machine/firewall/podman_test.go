//go:build linux

package firewall_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
)

func TestPodmansRulesReturnBeforeTheNextInterval(t *testing.T) {
	const publish, flush = "nft 'table inet netavark { chain NETAVARK-HOSTPORT-DNAT { }; }'\n", "nft flush ruleset\n"
	for name, c := range map[string]struct {
		before, event, firstReload string
		reloads, failures          int
	}{
		"flush":                           {before: publish, event: flush, reloads: 1},
		"flush after the first container": {event: publish + flush, reloads: 1},
		"flush during the repair":         {before: publish, event: flush, firstReload: publish + flush + "exit", reloads: 2},
		"failed repair":                   {event: publish + flush, firstReload: "exit 1", reloads: 2, failures: 1},
	} {
		t.Run(name, func(t *testing.T) {
			sh, dir := newHost(t), t.TempDir()
			t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
			// Only this thread is in the namespace, and Repair starts Podman from another one.
			thread, err := os.Readlink("/proc/thread-self")
			if err != nil {
				t.Fatal(err)
			}
			podman := fmt.Sprintf("#!/bin/sh\ncd '%s' && echo $* >>calls && exec nsenter --net=/proc/%s/ns/net sh <<END\nif mkdir first; then :\n%s\nfi\n%sEND\n",
				dir, thread, c.firstReload, publish)
			if err := os.WriteFile(dir+"/podman", []byte(podman), 0o700); err != nil {
				t.Fatal(err)
			}
			sh(c.before)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			intact := func() {
				if sh(c.event+"nft list ruleset") != "" {
					cancel()
				}
				c.event = ""
			}
			var rules firewall.PodmanRules
			failures := 0
			for rules.Keep(ctx, 24*time.Hour, intact) != nil {
				failures++
			}
			if sh("nft list ruleset") == "" {
				t.Fatal("the rules have not returned")
			}
			if err := rules.Repair(t.Context()); err != nil { // has nothing left to do
				t.Error(err)
			}
			if got := sh("cat " + dir + "/calls"); got != strings.Repeat("network reload --all\n", c.reloads) || failures != c.failures {
				t.Errorf("got %d failures and the calls\n%swant %d failures and %d reloads", failures, got, c.failures, c.reloads)
			}
		})
	}
}
