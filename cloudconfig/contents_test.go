package cloudconfig_test

import (
	"crypto/ed25519"
	"fmt"
	"io/fs"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/strakeproject/strake/cloudconfig"
)

func TestValidateFindsEachCutOfAnSSHKey(t *testing.T) {
	public, err := ssh.NewPublicKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)).Public())
	if err != nil {
		t.Fatal(err)
	}
	key := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(public)))
	for _, format := range []string{
		"#cloud-config\nssh_authorized_keys:\n  - %q\n",
		"#cloud-config\n\nssh_authorized_keys: %q\n",
		"#cloud-config\nusers:\n  - {name: web, ssh-authorized-keys: [%q]}\n",
	} {
		for _, whole := range []string{key, key + " me@laptop", `from="10.0.0.1",command="a b" ` + key, "# two\r\n" + key + "\r\n\n" + key, "ssh-new AAAAB3NzaC1uZXc="} {
			if report := cloudconfig.Validate(fmt.Appendf(nil, format, whole)); len(report) > 0 {
				t.Errorf("%q: got %s, want no entry", whole, report)
			}
		}
		if report := cloudconfig.Validate(fmt.Appendf(nil, format, key+" me@laptop "+key)); !strings.Contains(report.String(), "second key") {
			t.Errorf("two keys in a line: got %q", report)
		}
		for n := 1; n < len(key); n++ {
			for _, cut := range []string{key[:n], key[:n] + "... me@laptop", key[:n] + "\n" + key[n:]} {
				if report := cloudconfig.Validate(fmt.Appendf(nil, format, cut)); len(report) != 1 || report[0].Line != 3 {
					t.Fatalf("%q: got %q, want one entry for line 3", cut, report)
				}
			}
		}
	}
}

func TestValidateChecksTheSettingsOfStrake(t *testing.T) {
	const slow = `content: "store: {election-timeout: 3s}"}`
	for rest, want := range map[string]string{
		`content: "machine: {ttl: 30s}"}`:               "",
		`content: "dns: {listen: '$private_ipv4:53'}"}`: "",
		slow + "\ncoreos: {fleet: {agent_ttl: 30s}}":    "",
		slow:                                                    "line 3: error: /etc/strake.yaml: with this store.election-timeout, machine.ttl must be at least 24s",
		`content: "machine:\n  tll: 30s"}`:                      "line 3: error: /etc/strake.yaml: line 2: unknown setting tll",
		`content: "machine: {ttl: 20}"}`:                        "line 3: error: /etc/strake.yaml: line 1: 20 is not a time such as 20s",
		`content: 'store: {members: "3"}'}`:                     `line 3: error: /etc/strake.yaml: line 1: got the text "3", want a whole number without quotes`,
		`content: 'debug: "true"'}`:                             `line 3: error: /etc/strake.yaml: line 1: got the text "true", want true or false without quotes`,
		`content: 'store: {users: root}'}`:                      `line 3: error: /etc/strake.yaml: line 1: got the text "root", want a list such as [A, B]`,
		`content: 'alert: [a]'}`:                                "line 3: error: /etc/strake.yaml: line 1: got a list, want a section",
		`content: "machine.ttl: 20s"}`:                          "line 3: error: /etc/strake.yaml: line 1: unknown setting machine.ttl: write machine: {ttl: VALUE}",
		`content: "reboot: {windows: at night}"}`:               "line 3: error: /etc/strake.yaml: reboot.windows: ",
		`content: "alert: {url: example.com}"}`:                 "line 3: error: /etc/strake.yaml: alert.url must be",
		`encoding: b64, content: c3RvcmU6IHttZW1iZXJzOiAyfQ==}`: "line 3: error: /etc/strake.yaml: store.members must be",
		`content: "machine:\n"}` + "\n" + `  - {path: /etc/strake.yaml, append: true, content: "  ttl: 1s"}`: "line 4: error: /etc/strake.yaml: machine.ttl must be",
	} {
		got := cloudconfig.Validate([]byte("#cloud-config\nwrite_files:\n  - {path: /etc/strake.yaml, " + rest + "\n")).String()
		if !strings.HasPrefix(got, want) || want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", rest, got, want)
		}
	}
}

func TestOnlyRootReadsTheSettingsOfStrakeByDefault(t *testing.T) {
	for rest, want := range map[string]fs.FileMode{"": 0o600, ", permissions: '0644'": 0o644} {
		config, err := cloudconfig.Parse([]byte("#cloud-config\nwrite_files:\n  - {path: /etc/strake.yaml, content: 'debug: true'" + rest + "}\n"))
		if err != nil {
			t.Fatal(err)
		}
		if got := config.WriteFiles[0].Mode; got != want {
			t.Errorf("%q: got the mode %v, want %v", rest, got, want)
		}
	}
}

func TestLineEndsOfCRAreNamed(t *testing.T) {
	text := []byte("#cloud-config\rhostname: a\r")
	_, err := cloudconfig.Parse(text)
	for _, got := range []string{fmt.Sprint(err), cloudconfig.Validate(text).String()} {
		if want := "the lines end with CR"; !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
