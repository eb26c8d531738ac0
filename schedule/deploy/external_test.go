package deploy_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit/compose"
)

// onLAN returns the Quadlet files of a project with one service on the network lan.
func onLAN(w *fakecluster.World, name, attachment, network string) string {
	dir := w.TempDir()
	text := fmt.Sprintf("services: {app: {image: app, restart: always, networks: {lan: {%s}}}}\nnetworks: {lan: {name: lan, %s}}", attachment, network)
	w.OK(os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(text), 0o600))
	p, err := compose.Load(w.Context(), dir, compose.Options{Name: name})
	w.OK(err)
	return p.Quadlets()
}

// applies checks the output of apply, with its error.
func applies(w *fakecluster.World, name, quadlets, pattern string) {
	w.Helper()
	out, err := w.Apply(fakecluster.Files("-- all.quadlets --\n"+quadlets), deploy.PlanOptions{Application: name})
	if got := fmt.Sprint(out, "error: ", err); !regexp.MustCompile("(?s)" + pattern).MatchString(got) {
		w.Errorf("apply %s: got %q, want %q", name, got, pattern)
	}
}

// hasNetwork checks the settings that the service of a project carries for the network.
func hasNetwork(w *fakecluster.World, project, want string) {
	w.Helper()
	u, err := w.Registry.Unit(w.Context(), project+"-app.container")
	w.OK(err)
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
	fakecluster.Run(t, func(w *fakecluster.World) {
		applies(w, "owner", onLAN(w, "owner", "", subnet20), "error: <nil>")
		applies(w, "guest", onLAN(w, "guest", "ipv4_address: 172.21.0.5", external), "owner-app.container defines the network lan with Subnet=172.20.0.0/24: it has no address 172.21.0.5")
		applies(w, "guest", onLAN(w, "guest", "ipv4_address: 172.20.0.5", external), "error: <nil>")
		hasNetwork(w, "guest", "Subnet=172.20.0.0/24 Isolate=true")
		applies(w, "rival", onLAN(w, "rival", "", subnet21), "the network lan has Subnet=172.21.0.0/24 here, and Subnet=172.20.0.0/24 in owner_lan.network")
		applies(w, "owner", onLAN(w, "owner", "", "driver: overlay"), "guest-app.container is on the network lan, and cannot follow it to Driver=overlay")

		// The definition outlasts its owner.
		w.OK(w.Client.DestroyUnit(w.Context(), "owner-app.container"))
		applies(w, "guest", onLAN(w, "guest", "", external), "error: <nil>")
		applies(w, "second", onLAN(w, "second", "", external), "error: <nil>")
		hasNetwork(w, "guest", "Subnet=172.20.0.0/24 Isolate=true")
		hasNetwork(w, "second", "Subnet=172.20.0.0/24 Isolate=true")
	})
}

func TestGuestsFollowTheOwner(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		guest := onLAN(w, "guest", "", external)
		applies(w, "guest", guest, "no application defines the network lan.*error: <nil>")
		applies(w, "owner", onLAN(w, "owner", "", subnet20), "changes from no settings to Subnet=172.20.0.0/24, .* run fleetctl stop guest-app.container, and apply")
		w.OK(w.Registry.SetDesiredState(w.Context(), "guest-app.container", record.Loaded))
		applies(w, "owner", onLAN(w, "owner", "", subnet20), "guest-app.container is on the network lan, too.*error: <nil>")
		hasNetwork(w, "guest", "Subnet=172.20.0.0/24 Isolate=true")
		applies(w, "guest", guest, "error: <nil>")

		applies(w, "owner", onLAN(w, "owner", "", "driver: overlay"), "replace guest-app.container.*error: <nil>")
		hasNetwork(w, "guest", "Driver=overlay")
		w.Want(releasesOf(w, "owner"), "apply succeeded, apply succeeded")
		w.Want(releasesOf(w, "guest"), "apply succeeded, apply succeeded, apply succeeded")
		applies(w, "guest", guest, "^error: <nil>")
		applies(w, "owner", onLAN(w, "owner", "", "driver: overlay, labels: [a=b]"), "network\nreplace owner-app.container\nerror: <nil>")
	})
}

func TestTheFirstGuestDecidesAnUndefinedNetwork(t *testing.T) {
	t.Parallel()
	const global = "}}, deploy: {mode: global, labels: {"
	fakecluster.Run(t, func(w *fakecluster.World) {
		applies(w, "stack", onLAN(w, "stack", global, external), "no application defines the network lan, so it gets the driver overlay.*error: <nil>")
		applies(w, "guest", onLAN(w, "guest", "", external), "error: <nil>")
		hasNetwork(w, "guest", "Driver=overlay")
	})
}

func TestAGuestJoinsTheNetworkOfAQuadletFileOrAnEarlierRelease(t *testing.T) {
	t.Parallel()
	earlier := regexp.MustCompile(`(?s)\n\[X-Compose\]\n(\w[^\n]*\n)*`)
	fakecluster.Run(t, func(w *fakecluster.World) {
		applies(w, "old", earlier.ReplaceAllString(onLAN(w, "old", "", external), ""), "error: <nil>")
		applies(w, "plain", "# FileName=plain\n[Container]\nImage=app\nNetwork=lan.network\n---\n# FileName=lan\n[Network]\nNetworkName=lan\nSubnet=172.20.0.0/24\n", "error: <nil>")
		applies(w, "guest", onLAN(w, "guest", "", external), "error: <nil>")
		hasNetwork(w, "guest", "Subnet=172.20.0.0/24")
		applies(w, "owner", onLAN(w, "owner", "", subnet20), "old-app.container has the network lan without its settings.*error: <nil>")
		hasNetwork(w, "old", "")
		applies(w, "old", onLAN(w, "old", "", external), "error: <nil>")
		hasNetwork(w, "old", "Subnet=172.20.0.0/24 Isolate=true")
	})
}
