//go:build linux

package machines_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

// The page has two environments, a nightly job, a console, a rollback, production's data in staging, and a removal.
func TestAMonthOfDailyWorkGoesAsTheManualShows(t *testing.T) {
	t.Parallel()
	shop := exampleShop(t)
	withShop := func(c *machinelab.Config) { c.Programs["/example"] = shop }
	r := bootRented(t, patient, slices.Repeat([]netlab.Access{netlab.Public}, 3), withLoopDevices, withImages(t), withShop)
	r.form()
	for _, m := range r.machines {
		run(t, m, "podman load -q </images/servers.tar && podman tag localhost/postgres docker.io/library/postgres:17")
		run(t, m, "podman load -q </images/python.tar && podman tag localhost/python docker.io/library/python:3.13-slim")
	}
	m := r.machines[0]
	write(t, m, "/root/.curlrc", "silent\nshow-error\ninsecure\nmax-time = 20\nconnect-to = \"::203.0.113.1:\"\n")
	run(t, m, "cp -r /example /root/shop && strake https --all-machines")
	run(t, m, setOwnCertificate)
	run(t, m, strings.ReplaceAll(setOwnCertificate, shopName, "staging.example.com"))
	addToOverride := func(line string) func() {
		return func() { run(t, m, "cat >>/root/shop/compose.override.yaml <<'END'\n"+line+"\nEND") }
	}

	page := reader{site: r.site, inLab: strings.NewReplacer(), values: map[string]string{}}
	page.follow("compose.md", map[string]func(){
		"Variables": func() {
			run(t, m, `sed -i 's/^  web:/&\n    environment: {WEB_CONCURRENCY: "${WORKERS:-1}"}/' /root/shop/compose.yaml`)
		},
		"Staging beside production": func() { run(t, m, "echo '# an image of its own' >>/root/shop/app/web.py") },
		"A nightly job": addToOverride(`  report:
    build: ./app
    command: python report.py
    secrets: [db-password]
    depends_on: [db]
    x-fleet: {Schedule: "0 3 * * * Europe/Berlin"}`),
	})

	transcript(t, m, `
$ curl https://shop.example.com/orders
^1: rope for Ann, 12.50\n2: anchor for Bob, 95.00$
$ eventually strake status
^Everything runs as desired
$ ! { strake status; fleetctl volume list; fleetctl secret list | grep -v ^tls-; fleetctl list-unit-files; } | grep staging`)
	for _, m := range r.machines {
		transcript(t, m, "\n$ eventually ! { podman ps --all; podman volume ls; podman network ls; podman images; } | grep staging")
	}
}
