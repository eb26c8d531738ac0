package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

func TestBehindTakesSeveralNetworks(t *testing.T) {
	for args, want := range map[string]string{
		"--behind 10.0.0.0/8 2001:db8::/32 --all-machines": "[10.0.0.0/8 2001:db8::/32] []",
		"--behind=10.0.0.0/8,::1 --behind 192.0.2.7":       "[10.0.0.0/8 ::1/128 192.0.2.7/32] []",
		"--behind 10.0.0.0/8 192.0.2.10":                   "[10.0.0.0/8] [192.0.2.10]",
		"--behind cdn.example.com":                         `"cdn.example.com" is neither an address nor a network`,
		"--behind 10.0.0.0/8 10.0.0.0/33":                  `"10.0.0.0/33" is neither`,
		"--behind ,":                                       "expected a network",
		"--behind --all-machines":                          "expected network",
	} {
		var cmd httpsCmd
		_, err := kong.Must(&cmd).Parse(strings.Fields(args))
		if got := fmt.Sprint(cmd.Behind, cmd.Addresses, err); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", args, got, want)
		}
	}
}
