package cloudconfig_test

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
)

// The transcripts in testdata/transcripts show the results of Validate and Parse.
//
//	config [crlf]    use the input as text
//	breaks           like config, but first replace <NEL>, <LS> and <CR> with these characters
//	file name=NAME   use the text in testdata/configs/NAME
func TestTranscripts(t *testing.T) {
	datadriven.Walk(t, "testdata/transcripts", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, td *datadriven.TestData) string {
			switch td.Cmd {
			case "config":
				text := td.Input
				if td.HasArg("crlf") {
					text = strings.ReplaceAll(text, "\n", "\r\n") + "\r\n"
				}
				return outcome([]byte(text))
			case "breaks":
				replaced := strings.NewReplacer("<NEL>", "\u0085", "<LS>", "\u2028", "<CR>", "\r").Replace(td.Input)
				return outcome([]byte(replaced))
			case "file":
				var name string
				td.ScanArgs(t, "name", &name)
				return outcome(readConfig(t, name))
			}
			td.Fatalf(t, "unknown command %q", td.Cmd)
			return ""
		})
	})
}

func outcome(text []byte) string {
	var b strings.Builder
	for _, entry := range cloudconfig.Validate(text) {
		fmt.Fprintf(&b, "%v\n", entry)
	}
	c, err := cloudconfig.Parse(text)
	showErrors(&b, err)
	show(&b, c)
	if b.Len() == 0 {
		return "ok\n"
	}
	return b.String()
}

// showErrors prints a line for each omitted value.
func showErrors(b *strings.Builder, err error) {
	if err == nil {
		return
	}
	for line := range strings.Lines(err.Error()) {
		fmt.Fprintf(b, "refused: %s\n", strings.TrimSuffix(line, "\n"))
	}
}

// show prints the fields of a config that are not zero.
func show(b *strings.Builder, c *cloudconfig.Config) {
	for _, f := range []struct{ key, value string }{
		{"hostname", c.Hostname},
		{"keys", strings.Join(c.SSHAuthorizedKeys, ", ")},
		{"hosts", c.ManageEtcHosts},
		{"zone", c.Timezone},
		{"reboot strategy", c.CoreOS.Update.RebootStrategy},
		{"update group", c.CoreOS.Update.Group},
	} {
		if f.value != "" {
			fmt.Fprintf(b, "%s %s\n", f.key, f.value)
		}
	}
	for _, u := range c.Users {
		fmt.Fprintf(b, "user %q groups %q shell %q keys %q passwd %q\n", u.Name, u.Groups, u.Shell, u.SSHAuthorizedKeys, u.PasswordHash)
	}
	for _, f := range c.WriteFiles {
		fmt.Fprintf(b, "file %s %v %q owner %q\n", f.Path, f.Mode, f.Content, f.Owner)
	}
	for _, u := range c.CoreOS.Units {
		fmt.Fprintf(b, "unit %q runtime %v enable %v mask %v command %q content %q\n", u.Name, u.Runtime, u.Enable, u.Mask, u.Command, u.Content)
		for _, d := range u.DropIns {
			fmt.Fprintf(b, "  drop-in %q %q\n", d.Name, d.Content)
		}
	}
	for _, f := range c.Dropins() {
		fmt.Fprintf(b, "%s\n", f.Path)
		for line := range strings.Lines(f.Content) {
			fmt.Fprintf(b, "  %s\n", strings.TrimSuffix(line, "\n"))
		}
	}
}

func readConfig(t testing.TB, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", "configs", name))
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func TestKindDependsOnTheFirstLine(t *testing.T) {
	for _, c := range []struct {
		text string
		want userdata.Kind
	}{
		{"", userdata.KindEmpty},
		{"\n", userdata.KindUnknown},
		{"#!/bin/sh\n", userdata.KindScript},
		{"#cloud-config", userdata.KindCloudConfig},
		{"#cloud-config \t\r\nhostname: a\n", userdata.KindCloudConfig},
		{"\n#cloud-config\n", userdata.KindCloudConfig},
		{"---\n#cloud-config\n", userdata.KindUnknown},
		{"\ufeff#cloud-config\n", userdata.KindCloudConfig},
		{"#cloud-config v2\n", userdata.KindUnknown},
		{`{"ignitionVersion": 1}`, userdata.KindIgnition},
		{`{"ignition": {"version": "2.0.0"}}`, userdata.KindIgnition},
		{`{"ignition": {"version": 2}}`, userdata.KindUnknown},
		{`{"hostname": "a"}`, userdata.KindUnknown},
		{"\x1f\x8b", userdata.KindGzip},
	} {
		if got := userdata.KindOf([]byte(c.text)); got != c.want {
			t.Errorf("KindOf(%q) = %q, want %q", c.text, got, c.want)
		}
	}
}

// One invalid rule in /etc/sudoers.d would disable sudo for all users.
func TestInvalidSudoRulesAreRejected(t *testing.T) {
	for rule, want := range map[string]bool{
		"ALL=(ALL) NOPASSWD:ALL":                                     true,
		"ALL = (ALL:ALL) NOPASSWD: SETENV: ALL":                      true,
		"ALL=(root) NOPASSWD:/usr/bin/apt-get, /bin/systemctl * web": true,
		"ALL=(ALL) ALL, !/usr/bin/passwd root":                       true,
		"web1,web2=(%wheel) /bin/a b\\:c":                            true,
		"ALL":                                                        false,
		"true":                                                       false,
		"ALL=(ALL) apt":                                              false,
		"ALL=(ALL) FOO: ALL":                                         false,
		"ALL=(ALL) /":                                                false,
		"ALL=(ALL) /bin/a:b":                                         false,
		"ALL=(%) ALL":                                                false,
		"ALL=ALL\nbob ALL=ALL":                                       false,
	} {
		text := fmt.Sprintf("#cloud-config\nusers: [{name: a, sudo: [%q]}]\n", rule)
		c, err := cloudconfig.Parse([]byte(text))
		if got := len(c.Users) == 1 && len(c.Users[0].Sudo) == 1; got != want || (err == nil) != want {
			t.Errorf("rule %q: taken %v (%v), want %v", rule, got, err, want)
		}
		visudo, err := exec.LookPath("visudo")
		if err != nil || !want {
			continue
		}
		file := filepath.Join(t.TempDir(), "rule")
		putFile(t, file, "a "+rule+"\n", 0o440)
		if out, err := exec.Command(visudo, "-cf", file).CombinedOutput(); err != nil {
			t.Errorf("rule %q is taken, but visudo says %s", rule, out)
		}
	}
}

func TestNestedAliasesHaveALimit(t *testing.T) {
	const wide = 1000
	dropins := "&d [" + strings.Repeat("{name: a}, ", wide) + "]"
	units := "[{name: u, drop_ins: " + dropins + "}" + strings.Repeat(", {drop_ins: *d}", wide) + "]"
	text := "#cloud-config\ncoreos: {units: " + units + "}\n"
	_, err := cloudconfig.Parse([]byte(text))
	if e, ok := errors.AsType[*cloudconfig.Error](err); !ok || !strings.Contains(e.Reason, "aliases") {
		t.Fatalf("got error %v, want one about aliases", err)
	}
}

func TestCompressedContentsCannotFillTheMemory(t *testing.T) {
	t.Parallel()
	bomb := gzipped(t, 65<<20)
	_, err := cloudconfig.Parse([]byte("#cloud-config\nwrite_files: [{path: /a, encoding: gz+b64, content: " + bomb + "}]\n"))
	if err == nil || !strings.Contains(err.Error(), "64 MiB") {
		t.Fatalf("got error %v, want one that names the limit", err)
	}
	// The limit applies to the sum of all files.
	small := gzipped(t, 30<<20)
	item := "{path: /a, encoding: gz+b64, content: "
	text := "#cloud-config\nwrite_files: [" + item + "&c " + small + "}, " + item + "*c }, " + item + "*c }]\n"
	_, err = cloudconfig.Parse([]byte(text))
	if err == nil || !strings.Contains(err.Error(), "64 MiB") {
		t.Fatalf("got error %v for three contents of 30 MiB, want one that names the limit", err)
	}
}

// The transcripts in testdata/userdata show the results for complete user-data.
//
//	unpack [gzip] [base64]     pack the text first, then print the parts
//	validate [gzip] [base64]   print the report
//	json                       print the report as JSON
//	read [gzip] [base64]       substitute addresses and print the result
//	substitute                 print the text with addresses; the private IPv6 address is unknown
func TestUserDataTranscripts(t *testing.T) {
	datadriven.Walk(t, "testdata/userdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, userData)
	})
}

func userData(t *testing.T, td *datadriven.TestData) string {
	t.Helper()
	addresses := cloudconfig.Addresses{
		PrivateIPv4: netip.MustParseAddr("10.1.1.1"),
		PublicIPv4:  netip.MustParseAddr("192.0.2.1"),
		PublicIPv6:  netip.MustParseAddr("2001:db8::1"),
	}
	data := []byte(strings.ReplaceAll(td.Input+"\n", "<blank>", ""))
	if td.HasArg("gzip") {
		data = compress(t, data)
	}
	if td.HasArg("base64") {
		data = []byte(base64.StdEncoding.EncodeToString(data))
	}
	switch td.Cmd {
	case "unpack":
		parts, err := cloudconfig.Unpack(data)
		if err != nil {
			return "refused: " + err.Error() + "\n"
		}
		var b strings.Builder
		for _, p := range parts {
			fmt.Fprintf(&b, "%s %q from line %d: %q\n", p.Kind, p.Name, p.Line, p.Text)
		}
		return b.String()
	case "validate":
		return orNothing(cloudconfig.Validate(data).String())
	case "json":
		text, err := json.Marshal(cloudconfig.Validate(data))
		if err != nil {
			t.Fatal(err)
		}
		return strings.ReplaceAll(string(text), "},", "},\n") + "\n"
	case "read":
		u, err := cloudconfig.Read(data, addresses)
		var b strings.Builder
		showErrors(&b, err)
		show(&b, u.Config)
		for _, s := range u.Scripts {
			fmt.Fprintf(&b, "script %q\n", s)
		}
		b.WriteString(u.Unknown.String())
		return b.String()
	case "substitute":
		const script = "#!" // Read does not parse scripts
		u, err := cloudconfig.Read([]byte(script+td.Input), addresses)
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimPrefix(u.Scripts[0], script) + "\n" + u.Unknown.String()
	}
	td.Fatalf(t, "unknown command %q", td.Cmd)
	return ""
}

func compress(t testing.TB, data []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	w, err := gzip.NewWriterLevel(&b, gzip.BestSpeed)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write(data); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func TestPackedUserDataHasLimits(t *testing.T) {
	t.Parallel()
	config := []byte("#cloud-config\n")
	bomb := compress(t, append(config, bytes.Repeat([]byte("#"), 65<<20)...))
	part := "--b\nContent-Transfer-Encoding: base64\n\n" + base64.StdEncoding.EncodeToString(compress(t, append(config, bytes.Repeat([]byte("#"), 30<<20)...))) + "\n"
	nested := config
	for range 20 {
		nested = compress(t, nested)
	}
	for _, c := range []struct {
		name, want string
		data       []byte
	}{
		{"one bomb", "64 MiB", bomb},
		{"a bomb within a bomb", "64 MiB", compress(t, bomb)},
		{"several parts", "64 MiB", []byte("Content-Type: multipart/mixed; boundary=b\n\n" + strings.Repeat(part, 3) + "--b--\n")},
		{"layers", "more than 8 times", nested},
		{"parts", "more than 1000 parts", []byte("Content-Type: multipart/mixed; boundary=b\n\n" + strings.Repeat("--b\n\n#!\n", 1001) + "--b--\n")},
		{"cut", "unexpected EOF", compress(t, config)[:20]},
	} {
		_, err := userdata.Unpack(c.data)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got error %v, want one that says %q", c.name, err, c.want)
		}
		if len(c.data) > 64<<10 {
			continue // takes too long
		}
		if report := cloudconfig.Validate(c.data); len(report) != 1 || report[0].Severity != cloudconfig.SeverityError {
			t.Errorf("%s: got report %v, want one error", c.name, report)
		}
	}
}

func TestGzipBombsAreRefusedWithLittleMemory(t *testing.T) {
	bomb := compress(t, bytes.Repeat([]byte("#"), 65<<20))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := userdata.Unpack(bomb)
	runtime.ReadMemStats(&after)
	if err == nil {
		t.Error("a text of 65 MiB is accepted")
	}
	if got := (after.TotalAlloc - before.TotalAlloc) >> 20; got > 8 {
		t.Errorf("refusing it takes %d MiB, want 8 at most", got)
	}
}

func TestAddressesComeFromTheEnvironment(t *testing.T) {
	env := map[string]string{"COREOS_PUBLIC_IPV4": "192.0.2.1", "COREOS_PRIVATE_IPV4": " 10.0.0.1 ", "COREOS_PUBLIC_IPV6": "none"}
	read := cloudconfig.ReadAddresses(func(name string) string { return env[name] })
	known := cloudconfig.Addresses{PrivateIPv4: netip.MustParseAddr("10.9.9.9")}.Or(read)
	got := fmt.Sprint(known.Environment())
	if want := "[{COREOS_PRIVATE_IPV4 10.9.9.9} {COREOS_PUBLIC_IPV4 192.0.2.1}]"; got != want {
		t.Errorf("got variables %s, want %s", got, want)
	}
}

// The file testdata/corpus contains the expected report for each configuration in
// testdata/configs.
func TestCorpusIsReportedAsRecorded(t *testing.T) {
	names, err := filepath.Glob("testdata/configs/*.yaml")
	if err != nil || len(names) == 0 {
		t.Fatalf("no configurations: %v", err)
	}
	datadriven.RunTest(t, "testdata/corpus", func(t *testing.T, td *datadriven.TestData) string {
		var b strings.Builder
		for _, name := range names {
			text := readConfig(t, filepath.Base(name))
			fmt.Fprintf(&b, "%s:\n", filepath.Base(name))
			for _, entry := range cloudconfig.Validate(text) {
				fmt.Fprintf(&b, "  %v\n", entry)
			}
			_, err := cloudconfig.Read(text, cloudconfig.Addresses{})
			showErrors(&b, err)
		}
		return b.String()
	})
}

// A parser without limits needs too much time or memory for these texts.
func TestHostileTextsAreParsedInTime(t *testing.T) {
	const many = 1 << 15
	for name, text := range map[string]string{
		"open lists":    "a: " + strings.Repeat("[", many),
		"lists":         "a: " + strings.Repeat("[", many) + strings.Repeat("]", many),
		"mappings":      strings.Repeat("{a: ", many),
		"nested items":  strings.Repeat("- ", many),
		"unknown keys":  strings.Repeat("hostnam:\n", many),
		"aliases":       "a: [&a x" + strings.Repeat(", *a", many) + "]",
		"merge keys":    "a: &a {b: c}\nusers: [" + strings.Repeat("{<<: *a}, ", many/4) + "]",
		"variables":     strings.Repeat("$", many),
		"quoted breaks": `a: "` + strings.Repeat(`\n`, many) + `"`,
		"other breaks":  strings.Repeat("\u2028", many),
	} {
		data := []byte("#cloud-config\n" + text + "\n")
		_, err := cloudconfig.Read(data, cloudconfig.Addresses{})
		if report := cloudconfig.Validate(data); err != nil && len(report) == 0 {
			t.Errorf("%s: refused (%v), yet there is nothing to report", name, err)
		}
	}
}

func TestReadConvertsScriptsFromWindows(t *testing.T) {
	for data, want := range map[string]string{
		"\ufeff#!/bin/sh\r\ntouch a\r\n": "#!/bin/sh\ntouch a\n",
		"#!/bin/sh\rtouch a\r":           "#!/bin/sh\ntouch a\n",
		"77u/IyEvYmluL3NoDQo=":           "#!/bin/sh\n",
		"#!/bin/sh\nexit\n\x00\r\n":      "#!/bin/sh\nexit\n\x00\r\n",
	} {
		u, err := cloudconfig.Read([]byte(data), cloudconfig.Addresses{})
		if err != nil || len(u.Scripts) != 1 || u.Scripts[0] != want {
			t.Errorf("%q: got %q, %v, want %q", data, u.Scripts, err, want)
		}
	}
}

func TestValidateNamesIgnoredText(t *testing.T) {
	for body, want := range map[string]string{
		"---\nhostname: a\n---\n# end\n":     "",
		"---\nhostname: a\n---\nusers: []\n": "line 4: warning: the text after the first YAML document is ignored",
		"hostname:a\n":                       `line 2: warning: the text is ignored: want lines of the form "key: value"`,
	} {
		if got := strings.TrimSpace(cloudconfig.Validate([]byte("#cloud-config\n" + body)).String()); got != want {
			t.Errorf("%q: got %q, want %q", body, got, want)
		}
	}
}
