package netns

import "testing"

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
