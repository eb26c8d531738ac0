package deploy_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit/compose"
)

// onLAN returns the Quadlet files of a project with one service on the network lan.
func (w *world) onLAN(name, attachment, network string) string {
	dir := w.TempDir()
	text := fmt.Sprintf("services: {app: {image: app, restart: always, networks: {lan: {%s}}}}\nnetworks: {lan: {name: lan, %s}}", attachment, network)
	w.ok(os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(text), 0o600))
	p, err := compose.Load(w.Context(), dir, compose.Options{Name: name})
	w.ok(err)
	return p.Quadlets()
}

// applies checks the output of apply, with its error.
func (w *world) applies(name, quadlets, pattern string) {
	w.Helper()
	out, err := w.apply(files("-- all.quadlets --\n"+quadlets), deploy.PlanOptions{Application: name})
	if got := fmt.Sprint(out, "error: ", err); !regexp.MustCompile("(?s)" + pattern).MatchString(got) {
		w.Errorf("apply %s: got %q, want %q", name, got, pattern)
	}
}

// hasNetwork checks the settings that the service of a project carries for the network.
func (w *world) hasNetwork(project, want string) {
	w.Helper()
	u, err := w.reg.Unit(w.Context(), project+"-app.container")
	w.ok(err)
	_, bundled := u.File.SplitFiles()
	settings := regexp.MustCompile(`(?m)^(Subnet|Driver|Isolate)=.*`).FindAllString(bundled[project+"_lan.network"], -1)
	if got := strings.Join(settings, " "); got != want {
		w.Errorf("%s has the network with %q, want %q", project, got, want)
	}
}

const (
	external = "external: true"
	subnet20 = "ipam: {config: [{subnet: 172.20.0.0/24}]}"
	subnet21 = "ipam: {config: [{subnet: 172.21.0.0/24}]}"
)

func TestAGuestHasTheDefinitionOfTheCluster(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		w.applies("owner", w.onLAN("owner", "", subnet20), "error: <nil>")
		w.applies("guest", w.onLAN("guest", "ipv4_address: 172.21.0.5", external), "owner-app.container defines the network lan with Subnet=172.20.0.0/24: it has no address 172.21.0.5")
		w.applies("guest", w.onLAN("guest", "ipv4_address: 172.20.0.5", external), "error: <nil>")
		w.hasNetwork("guest", "Subnet=172.20.0.0/24 Isolate=true")
		w.applies("rival", w.onLAN("rival", "", subnet21), "the network lan has Subnet=172.21.0.0/24 here, and Subnet=172.20.0.0/24 in owner_lan.network")
		w.applies("owner", w.onLAN("owner", "", "driver: overlay"), "guest-app.container is on the network lan, and cannot follow it to Driver=overlay")

		// The definition outlasts its owner.
		w.ok(w.client.DestroyUnit(w.Context(), "owner-app.container"))
		w.applies("guest", w.onLAN("guest", "", external), "error: <nil>")
		w.applies("second", w.onLAN("second", "", external), "error: <nil>")
		w.hasNetwork("guest", "Subnet=172.20.0.0/24 Isolate=true")
		w.hasNetwork("second", "Subnet=172.20.0.0/24 Isolate=true")
	})
}

func TestGuestsFollowTheOwner(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		guest := w.onLAN("guest", "", external)
		w.applies("guest", guest, "no application defines the network lan.*error: <nil>")
		w.applies("owner", w.onLAN("owner", "", subnet20), "changes from no settings to Subnet=172.20.0.0/24, .* run fleetctl stop guest-app.container, and apply")
		w.ok(w.reg.SetDesiredState(w.Context(), "guest-app.container", record.Loaded))
		w.applies("owner", w.onLAN("owner", "", subnet20), "guest-app.container is on the network lan, too.*error: <nil>")
		w.hasNetwork("guest", "Subnet=172.20.0.0/24 Isolate=true")
		w.applies("guest", guest, "error: <nil>")

		w.applies("owner", w.onLAN("owner", "", "driver: overlay"), "replace guest-app.container.*error: <nil>")
		w.hasNetwork("guest", "Driver=overlay")
		w.want(w.releasesOf("owner"), "apply succeeded, apply succeeded")
		w.want(w.releasesOf("guest"), "apply succeeded, apply succeeded, apply succeeded")
		w.applies("guest", guest, "^error: <nil>")
		w.applies("owner", w.onLAN("owner", "", "driver: overlay, labels: [a=b]"), "network\nreplace owner-app.container\nerror: <nil>")
	})
}

func TestTheFirstGuestDecidesAnUndefinedNetwork(t *testing.T) {
	t.Parallel()
	const global = "}}, deploy: {mode: global, labels: {"
	simulate(t, func(w *world) {
		w.applies("stack", w.onLAN("stack", global, external), "no application defines the network lan, so it gets the driver overlay.*error: <nil>")
		w.applies("guest", w.onLAN("guest", "", external), "error: <nil>")
		w.hasNetwork("guest", "Driver=overlay")
	})
}

func TestAGuestJoinsTheNetworkOfAQuadletFileOrAnEarlierRelease(t *testing.T) {
	t.Parallel()
	earlier := regexp.MustCompile(`(?s)\n\[X-Compose\]\n(\w[^\n]*\n)*`)
	simulate(t, func(w *world) {
		w.applies("old", earlier.ReplaceAllString(w.onLAN("old", "", external), ""), "error: <nil>")
		w.applies("plain", "# FileName=plain\n[Container]\nImage=app\nNetwork=lan.network\n---\n# FileName=lan\n[Network]\nNetworkName=lan\nSubnet=172.20.0.0/24\n", "error: <nil>")
		w.applies("guest", w.onLAN("guest", "", external), "error: <nil>")
		w.hasNetwork("guest", "Subnet=172.20.0.0/24")
		w.applies("owner", w.onLAN("owner", "", subnet20), "old-app.container has the network lan without its settings.*error: <nil>")
		w.hasNetwork("old", "")
		w.applies("old", w.onLAN("old", "", external), "error: <nil>")
		w.hasNetwork("old", "Subnet=172.20.0.0/24 Isolate=true")
	})
}
