package strake

import (
	"fmt"
	"strings"
	"testing"
	"testing/fstest"
)

func TestStrakeYAMLWinsOverACloudConfigAndThatOverUpdateConf(t *testing.T) {
	for _, c := range []struct{ conf, variable, yaml, want string }{
		{"REBOOT_STRATEGY=off\nGROUP=beta", "", "reboot:\n  #enabled: true", "false 03:00/2h  map[] 10s <nil>"},
		{"REBOOT_STRATEGY=off", "", "reboot: {enabled: true}", "true "},
		{"LOCKSMITHD_GROUP=a", "LOCKSMITHD_GROUP=b", "", "true 03:00/2h b"},
		{"LOCKSMITHD_REBOOT_WINDOW_LENGTH=1h", "REBOOT_WINDOW_START=Thu 04:00", "", "true Thu 04:00/1h "},
		{"", "FLEET_METADATA=a=1,b=2", "machine: {metadata: {b: x}}", "map[a:1 b:x]"},
		{"\nREBOOT_STRATEGY=of", "", "", "false 03:00/2h  map[] 10s /etc/coreos/update.conf: line 2: REBOOT_STRATEGY: want"},
		{"REBOOT_STRATEGY: off", "", "", "line 1: want KEY=VALUE"},
		{"REBOOT_WINDOW_START=04:00", "", "", "needs a start and a length"},
		{"", "FLEET_AGENT_TTL=1s", "", "10s /etc/systemd/system/strake.service.d/20-cloudinit.conf: line 2: FLEET_AGENT_TTL"},
	} {
		root := fstest.MapFS{"usr/share/coreos/update.conf": {Data: []byte("REBOOT_STRATEGY=reboot")}, "etc/coreos/update.conf": {Data: []byte(c.conf)}}
		if c.variable != "" {
			root["etc/systemd/system/strake.service.d/20-cloudinit.conf"] = &fstest.MapFile{Data: fmt.Appendf(nil, "[Service]\nEnvironment=%q", c.variable)}
		}
		s, err := parseConfig([]byte(c.yaml), root)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintln(s.Reboot.Enabled, s.Reboot.Windows, s.Reboot.Group, s.Machine.Metadata, s.Machine.TTL, s.oldErr); !strings.Contains(got, c.want) {
			t.Errorf("%q: got %s", c, got)
		}
	}
}
