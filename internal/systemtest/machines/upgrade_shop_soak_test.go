//go:build linux && soak

package machines_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/kv"
)

const (
	// loadShopBases stands for the pulls from Docker Hub.
	loadShopBases = "podman load -q </images/servers.tar && podman tag postgres docker.io/library/postgres:17 && " +
		"podman load -q </images/python.tar && podman tag python docker.io/library/python:3.13-slim"
	sharedShop = "/mnt/backup/shop"
	oldTime    = "$(cat /mnt/backup/time)"
	// shopRuns prints what changes when a unit, a container or the main process of HAProxy starts again.
	shopRuns = "systemctl show -p Id,InvocationID,MainPID ingress shop-db shop-migrate shop-web && " +
		"podman ps --all --sort names --format '{{.Names}} {{.ID}} {{.StartedAt}}'"
)

// The last release runs examples/shop. m1 to m3 are the cluster. m4 stays empty until they are lost.
func TestSoakTheShopGoesThroughAnUpgradeAndItsOldBackupsRestore(t *testing.T) {
	folder := exampleShop(t)
	shared := map[string]string{"/mnt/backup": t.TempDir()}
	r := bootRack(t, 4, quickCopies, withLoopDevices, withImages(t), withRelease(t, lastRelease), func(c *machinelab.Config) {
		c.Devices = shared
		c.Programs["/example"] = folder
	})
	cluster := r.machines[:3]
	for _, m := range cluster {
		run(t, m, loadShopBases)
	}
	r.form()
	transcript(t, cluster[0], `
$ eventually strake status
^Cluster level: 7$
$ cp -r /example `+sharedShop+`
$ strake https --all-machines && `+setOwnCertificate+` && fleetctl apply `+sharedShop+`
$ strake grant add ci --role admin >/mnt/backup/ci && `+toRepository+`
$ eventually strake status`)

	// An update leaves a point that has the order of Ann, and no anchor.
	transcript(t, cluster[r.indexOf("shop-db")], `
$ curl -fsS -d customer=Ann -d product=rope 127.0.0.1:8000/orders
$ echo "insert into products values ('anchor', 95);" >`+sharedShop+`/app/migrations/002-anchor.sql
$ fleetctl apply `+sharedShop+` && curl -fsS 127.0.0.1:8000
anchor
$ fleetctl volume points shop_data | grep -o 'fleetctl volume undo shop_data --kept [a-z0-9]*' | tee /mnt/backup/undo
\Afleetctl volume undo .*\n\z
$ eventually strake status`)

	onEach := func(command string) (outputs []string) {
		for _, m := range cluster {
			outputs = append(outputs, run(t, m, command))
		}
		return outputs
	}
	runs := onEach(shopRuns)
	ctx, closeShop := context.WithCancel(t.Context())
	defer closeShop()
	customers := r.startCustomers(ctx, len(cluster))
	home := r.indexOf("shop-db")
	m := cluster[home]

	// The backup has all orders from before the command, and none from after it.
	customers.wantNoLoss("the old release")
	atLeast := customers.acknowledged()
	run(t, m, "strake backup --now && sleep 1 && date -u +%FT%TZ >/mnt/backup/time")
	atMost := customers.stored(home)

	// The machine with the data goes first. It sends its snapshots to the old release, which makes the backup.
	transcript(t, m, `
$ new/strake upgrade --only $(hostname)
^Cluster level: 7$
$ fleetctl apply `+sharedShop+`
$ `+withOldGrant(home)+` backup --test
its restore is tested`)
	awaitNewCopy(t, m)
	r.wantGreenFor(cluster, 30*time.Second)
	customers.wantNoLoss("mixed releases")

	transcript(t, m, `
$ new/strake upgrade
$ eventually strake status
^Cluster level: `+fmt.Sprint(kv.MaxLevel)+`$
^shop +yes +https://`+shopName+`
$ ! strake upgrade /root/strake
too old for cluster level
$ `+withOldGrant(2)+` backup --test
its restore is tested`)
	for _, m := range cluster {
		transcript(t, m, "\n$ eventually curl -fsSk --connect-to ::127.0.0.1: https://"+shopName)
	}
	awaitNewCopy(t, m)
	r.wantGreenFor(cluster, 30*time.Second)
	customers.wantNoLoss("the new release")
	customers.wantEachOrderOnce(home)
	if got := onEach(shopRuns); !slices.Equal(got, runs) {
		t.Errorf("the upgrade has restarted something: got the runs\n%s\nwant\n%s", got, runs)
	}

	// The second day follows "Before you upgrade" in the changelog.
	transcript(t, m, `
$ cp -r `+sharedShop+` stale && echo outdated >stale/db-password.txt && fleetctl apply -n stale
^store the changed secret shop_db-password
$ ! fleetctl diff `+sharedShop+`
^\+Admit=own$
$ `+withOldGrant(home)+` apply `+sharedShop+`
$ fleetctl apply `+sharedShop+`
^Nothing to change$
$ eventually strake status
^shop +yes +https://`+shopName+` +yes`)
	closeShop()
	customers.wantNoLoss("the next apply")
	customers.wantEachOrderOnce(home)

	transcript(t, m, `
$ fleetctl volume restore --yes shop_data --at `+oldTime+`
$ eventually strake status`)
	restored := customers.stored(home)
	if len(without(atLeast, restored)) > 0 || len(without(restored, atMost)) > 0 {
		t.Errorf("after the restore, got the orders %v, want at least %v and at most %v", restored, atLeast, atMost)
	}
	t.Logf("the old backup has %d of %d orders", len(restored), len(customers.acknowledged()))

	// The point of the old release brings back its data, and its image.
	transcript(t, m, `
$ $(cat /mnt/backup/undo) --yes
$ eventually strake status
^shop +yes
$ curl -fsS 127.0.0.1:8000 >page && grep rope page && ! grep anchor page
$ fleetctl exec shop-web ls migrations
\A001-tables.sql\n\z`)
	if got := customers.stored(home); !slices.Equal(got, []string{"Ann"}) {
		t.Errorf("after the undo, got the orders %v, want only that of Ann", got)
	}

	// The old backup has no images, but a later one has saved the same image.
	for i := range cluster {
		r.powerOff(i)
	}
	fresh := len(cluster)
	transcript(t, r.machines[fresh], `
$ `+loadShopBases+`
$ new/strake restore `+fromRepository+` --at `+oldTime+` </dev/null >advice && grep -F "add: --at `+oldTime+`" advice
$ ! fleetctl volume restore --all --at `+oldTime+` </dev/null
nothing has changed. To go on, add --yes$
$ fleetctl volume restore --all --at `+oldTime+` --yes
^Volume shop_data is on m4
$ fleetctl apply `+sharedShop+`
$ eventually strake status | grep -E '^(shop |Problem)'
# One machine has no room for the copy.
\Ashop +yes .*\n(Problem: volume shop_data has 1 of 2 copies.*\n)?\z
$ ! `+withOldGrant(fresh)+` list-units
a restored cluster needs new grants$`)
	if got := customers.stored(fresh); !slices.Equal(got, restored) {
		t.Errorf("the restored cluster has the orders %v, want %v", got, restored)
	}
	ok(t, customers.order(fresh))
}

// withOldGrant returns a fleetctl that calls a machine with the token from before the upgrade.
func withOldGrant(machine int) string {
	return fmt.Sprintf("fleetctl --endpoint https://10.77.0.%d:49153 --token-file /mnt/backup/ci", machine+1)
}

// awaitNewCopy waits until the copy of the shop has a snapshot that was taken after the call.
func awaitNewCopy(t *testing.T, m *machinelab.Machine) {
	t.Helper()
	transcript(t, m, `
$ date -u '+%F %T' >called
$ eventually fleetctl volume points shop_data --fields time,kind | awk -v called="$(cat called)" '$4 == "copy" && $1 " " $2 > called' | grep .
$ eventually fleetctl volume list
^shop_data\s.*\(current`)
}

// wantGreenFor fails if a machine reports a problem within some time. A probe must fail for a while before it counts.
func (s *site) wantGreenFor(machines []*machinelab.Machine, d time.Duration) {
	s.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(3 * time.Second) {
		for _, m := range machines {
			transcript(s.T, m, "\n$ strake status")
		}
	}
}

// customers visit examples/shop from outside. Each order has a customer of its own.
type customers struct {
	*load
	clients []*http.Client // by the index of the machine that they connect to
	count   atomic.Int64

	servedMu sync.Mutex
	served   []string // the customers whose orders the shop has acknowledged; guarded by servedMu
}

// startCustomers visits the shop through each of the first n machines, until ctx ends. Each visit gets the page,
// and then orders. The visits wait for their answers. Otherwise a busy host would let the shop's queue grow until it
// counts as hung.
func (r *rack) startCustomers(ctx context.Context, n int) *customers {
	c := &customers{load: &load{site: r.site}}
	for _, host := range r.hosts {
		dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
			return r.outside.DialContext(ctx, network, host.Addr().String()+":443")
		}
		c.clients = append(c.clients, &http.Client{
			Timeout:       enough, // the proxies hold requests during an update
			Transport:     &http.Transport{DialContext: dial, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		})
	}
	var visiting sync.WaitGroup
	r.Cleanup(visiting.Wait)
	for i := range n {
		visiting.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
				page := c.add("/")
				_, err := c.get(i, "/")
				page.end(err)
				order := c.add("/orders")
				order.end(c.order(i))
			}
		})
	}
	return c
}

func (c *customers) get(machine int, path string) (string, error) {
	response, err := c.clients[machine].Get("https://" + shopName + path)
	if err != nil {
		return "", fmt.Errorf("m%d: %w", machine+1, err)
	}
	return bodyWithStatus(response, http.StatusOK)
}

func (c *customers) order(machine int) error {
	name := fmt.Sprint("c", c.count.Add(1))
	response, err := c.clients[machine].PostForm("https://"+shopName+"/orders", url.Values{"customer": {name}, "product": {"rope"}})
	if err != nil {
		return fmt.Errorf("m%d: %w", machine+1, err)
	}
	if _, err := bodyWithStatus(response, http.StatusSeeOther); err != nil {
		return err
	}
	c.servedMu.Lock()
	defer c.servedMu.Unlock()
	c.served = append(c.served, name)
	return nil
}

func (c *customers) acknowledged() []string {
	c.servedMu.Lock()
	defer c.servedMu.Unlock()
	return slices.Clone(c.served)
}

// stored asks a machine for the orders, and returns their customers, sorted.
func (c *customers) stored(machine int) (names []string) {
	c.Helper()
	list, err := c.get(machine, "/orders")
	ok(c.T, err)
	for _, match := range regexp.MustCompile(`rope for (\w+),`).FindAllStringSubmatch(list, -1) {
		names = append(names, match[1])
	}
	slices.Sort(names)
	return names
}

func (c *customers) wantEachOrderOnce(machine int) {
	c.Helper()
	acknowledged := c.acknowledged()
	stored := c.stored(machine)
	if missing := without(acknowledged, stored); len(missing) > 0 {
		c.Errorf("the database lacks the acknowledged orders %v", missing)
	}
	if different := slices.Compact(slices.Clone(stored)); len(different) != len(stored) {
		c.Errorf("got %d orders of %d customers, want one for each", len(stored), len(different))
	}
	c.Logf("%d orders are acknowledged", len(acknowledged))
}

func bodyWithStatus(response *http.Response, want int) (string, error) {
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != want {
		err = fmt.Errorf("%s: %s: %.60q", response.Request.Method, response.Status, strings.TrimSpace(string(body)))
	}
	return string(body), err
}

// without returns the names that others lacks.
func without(names, others []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(others, name) })
}
