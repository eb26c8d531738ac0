//go:build linux

package scripts_test

import (
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/host/oschannel"
)

// publish adds versions to the channel alpha, as the last step of build does.
const publish = `. $os/channel.sh
keys=$PWD/keys
trap stop_signing EXIT
create_key www
for version in 1.9 1.10; do
	mkdir -p out/$version
	for suffix in .efi _0a.usr .iso; do echo $version$suffix >out/$version/strake_$version$suffix; done
	publish $version out/$version www/alpha "$(cd out/$version && sha256sum strake_*)"
done`

func TestPromoteSignsOnlyTheBytesThatWereBuilt(t *testing.T) {
	for _, program := range []string{"bash", "gpg", "gpg-agent", "gpgv", "flock", "getopt"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip("needs " + program)
		}
	}
	dir, err := os.MkdirTemp("", "os") // the path of gpg-agent's socket must be short
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	const promote = "$os/promote --keys keys www "
	for _, step := range [][2]string{
		{publish, "Back it up"},
		{promote + "alpha beta 1.9 && ls www/beta/strake_*", `^Version 1.9 is in www/beta.\n(\S+1\.9\S+\n){3}$`},
		{"echo evil >evil && mv evil www/beta/strake_1.9.iso && " + promote + "alpha beta", "Version 1.10 is"},
		{"! " + promote + "beta stable 1.9 && test ! -e www/stable/SHA256SUMS", "1.9.iso: FAILED(?s:.*)do not match"},
		{promote + "beta stable && cmp {out/1.10,www/stable}/strake_1.10.efi", "Version 1.10 is"},
		{"! " + promote + "beta stable", "has version 1.10 already"},
		{"! " + promote + "alpha stable 1.9", "no machine would take 1.9"},
		{"! " + promote + "alpha new 1.1", "has no version 1.1\n"},
		{"! " + promote + "alpha ../up", "invalid channel"},
		{"! $os/promote --keys lost www alpha new", "has no key"},
		{"cp -R www/alpha www/forged && sed -i s/1.10/2/ www/forged/SHA256SUMS && ! " + promote + "forged new", "is not signed by a key"},
		{"rm www/alpha/strake_1.10.iso && ! " + promote + "alpha new", "1.10.iso is missing"},
		// A power cut has left the new list beside the old signature.
		{"mv www/stable/{,.}SHA256SUMS.gpg && cp www/{alpha,stable}/SHA256SUMS.gpg && " + promote + "stable new", "Version 1.10 is"},
		{"! $os/build --version 2026.01 www", "invalid version 2026.01"},
		{"! $os/build --server 'http://a b' www", "want the http or https URL"},
		{"mkdir -p files/var && ! $os/build --files files www", "files/var: only the folders usr and etc"},
		{"mkdir bin && ln -s $(type -P bash dirname realpath date getopt) bin && ! PATH=$PWD/bin $os/build www", `mmdebstrap: install(?s:.*)gpg: install`},
	} {
		out, err := exec.CommandContext(t.Context(), "bash", "-ec", "export LC_ALL=C; os=$PWD; cd $0; "+step[0], dir).CombinedOutput()
		if err != nil || !regexp.MustCompile(step[1]).Match(out) {
			t.Fatalf("%s: got %v\n%s\nwant %s", step[0], err, out, step[1])
		}
	}

	beta := oschannel.Channel{URL: dir + "/www/beta", Keyring: dir + "/www/beta/key.asc"}
	list, err := beta.List(t.Context())
	if err != nil || list.Newest(".efi") != "1.10" {
		t.Fatalf("a machine reads %v, %v, want version 1.10", list, err)
	}
	if err := beta.Fetch(t.Context(), list, "strake_1.9.iso", io.Discard, nil); err == nil {
		t.Error("the second promotion has signed a file that was changed on the web server")
	}
}

// A time must give the version that earlier builds gave it, and a later time a higher version.
func TestTheDefaultVersionIsValidAtAnyTime(t *testing.T) {
	if exec.Command("bash", "-c", "type getopt && date -d '2026-01-01 UTC'").Run() != nil {
		t.Skip("needs bash, getopt and GNU date")
	}
	// The function stands in for the program, and shows it another time.
	const script = `date() { command date -d "$NOW" "$@"; }
		export -f date
		version=$(./build --help | sed -n 's/.*such as //p')
		. ./channel.sh
		check_version "$version"
		check_newest "$version" alpha "0  strake_$0.efi"
		echo "$version"`
	previous := "0"
	for _, c := range [][2]string{
		{"2026-12-31 23:59", "2026.12.31.2359"},
		{"2027-01-01 00:00", "2027.1.1.0"},
		{"2027-01-01 00:08", "2027.1.1.8"},
		{"2027-01-01 00:20", "2027.1.1.20"},
		{"2027-01-01 00:59", "2027.1.1.59"},
		{"2027-01-01 01:00", "2027.1.1.100"},
		{"2027-01-01 09:09", "2027.1.1.909"},
		{"2027-01-01 10:00", "2027.1.1.1000"},
		{"2027-01-10 00:01", "2027.1.10.1"},
		{"2027-10-01 00:00", "2027.10.1.0"},
	} {
		cmd := exec.CommandContext(t.Context(), "bash", "-ec", script, previous)
		cmd.Env = append(os.Environ(), "NOW="+c[0]+" UTC", "TZ=NPT-5:45")
		out, err := cmd.CombinedOutput()
		if got := strings.TrimSpace(string(out)); err != nil || got != c[1] {
			t.Errorf("at %s: got %q and %v, want %s", c[0], got, err, c[1])
		}
		previous = c[1]
	}
}
