package cloudconfig_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/cloudconfig"
)

func TestAValueWithoutItsEffectGetsAWarning(t *testing.T) {
	const file = "write_files:\n- path: /a\n  permissions: "
	for text, want := range map[string]string{
		"hostname: web-1.example.com":                                    "",
		"hostname: $private_ipv4":                                        "",
		"hostname: a b/c":                                                "line 2: warning: hostname: the machine will get another name",
		"coreos: {units: [{name: kiosk}]}":                               "ignores a unit without a suffix",
		"coreos: {units: [{name: a.service, drop-ins: [{name: port}]}]}": "ignores a drop-in",
		"users: [{name: a, passwd: hunter2}]":                            "this is no hash",
		"users: [{name: a, passwd: '!'}]":                                "",
		file + "0755":                                                    "",
		file + `"0o600"`:                                                 "",
		file + `"4755"`:                                                  "the file gets the mode 0755, without set-uid",
		file + "01000":                                                   "the file gets the mode 0000, without set-uid",
	} {
		got := cloudconfig.Validate([]byte("#cloud-config\n" + text + "\n")).String()
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%q: got the report %q, want %q", text, got, want)
		}
	}
}
