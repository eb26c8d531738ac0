package strake

import (
	"fmt"
	"testing"
	"testing/fstest"
)

func TestOnlyTheTimersThatAFileNamesOverrideTheTiming(t *testing.T) {
	for text, want := range map[string]string{
		"":                                 "0s 0s 0s",
		"machine:\n  #ttl: 10s\n":          "0s 0s 0s",
		"machine: {ttl: 10s}":              "10s 0s 0s",
		"machine: {dead-after: 5s}":        "0s 5s 0s",
		"store: {election-timeout: 1.25s}": "0s 0s 1.25s",
		"{machine: {ttl: 40s}, store: {election-timeout: 5s}}": "40s 0s 5s",
	} {
		c, err := parseConfig([]byte(text), fstest.MapFS{})
		if err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		cfg := c.node()
		if got := fmt.Sprint(cfg.TTL, cfg.DeadAfter, cfg.ElectionTimeout); got != want {
			t.Errorf("%q: got the timers %s, want %s", text, got, want)
		}
	}
}
