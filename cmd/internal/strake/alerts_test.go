package strake

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/schedule/node"
)

func TestAlertsKeepsTheSettingsThatACallDoesNotName(t *testing.T) {
	present := node.AlertConfig{URL: "https://old", Command: "mail", After: time.Minute}
	for args, want := range map[string]string{
		"--url https://new":            "{https://new mail 1m0s}",
		"--url -":                      "{https://typed mail 1m0s}",
		"--command page":               "{https://old page 1m0s}",
		"--after 5m":                   "{https://old mail 5m0s}",
		"--unset url,after":            "{ mail 0s}",
		"--unset command":              "{https://old  1m0s}",
		"--off":                        "{  0s}",
		"--url=":                       "use --unset",
		"--unset hook":                 "must be one of",
		"--off --after 1m":             "--off takes no other flag",
		"--command page --unset after": "{https://old page 0s}",
		"--after 1m --unset after":     "--after and --unset after contradict each other",
	} {
		var cmd alertsCmd
		var got node.AlertConfig
		_, err := kong.Must(&cmd).Parse(strings.Fields(args))
		if err == nil {
			got, err = cmd.change(present, strings.NewReader("https://typed\n"))
		}
		if isWanted := fmt.Sprint(got) == want && err == nil || strings.Contains(fmt.Sprint(err), want); !isWanted {
			t.Errorf("%s: got %v and %v, want %s", args, got, err, want)
		}
	}
}

func TestAlertsShowsNoSecretOfTheURL(t *testing.T) {
	var got strings.Builder
	printAlerts(&got, node.AlertConfig{URL: "https://ann:secret@chat.example.com/hooks/secret?key=secret"})
	if want := "Alerts go to the webhook at chat.example.com\n"; got.String() != want {
		t.Errorf("got %q, want %q", got.String(), want)
	}
}
