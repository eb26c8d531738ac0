package strake

import (
	"fmt"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

func TestDrillAllowTakesAddressesAndNetworks(t *testing.T) {
	for args, want := range map[string]string{
		"--drill --drill-allow 192.0.2.7 --drill-allow 10.0.0.0/8,::1": "[192.0.2.7/32 10.0.0.0/8 ::1/128] <nil>",
		"--drill --drill-allow mail.example.com":                       `"mail.example.com" is neither an address nor a network`,
		"--drill-allow 192.0.2.7":                                      "--drill-allow needs --drill",
	} {
		var cli struct {
			Restore restoreCmd `cmd:""`
		}
		_, err := kong.Must(&cli).Parse(strings.Fields("restore --key-file /dev/null " + args + " /dev/null"))
		if got := fmt.Sprint(cli.Restore.DrillAllow, err); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", args, got, want)
		}
	}
}
