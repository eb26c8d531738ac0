//go:build linux

package machines_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

// takeSteps follows the steps of a page that have some numbers.
func (n *newcomer) takeSteps(page string, numbers ...string) {
	for _, step := range readPage(n.T, page, n.inLab) {
		if number, _, _ := strings.Cut(step.heading, "."); slices.Contains(numbers, number) {
			if strings.HasPrefix(step.command, "./strake join") { // on a busy host it adds a note about the network
				step.shown = nil
			}
			for _, m := range n.machinesOf(step.prompt) {
				n.perform(step, m)
			}
		}
	}
}

func TestAProjectWithOnlyHostIsClosedAndSurvivesAllItsMachines(t *testing.T) {
	t.Parallel()
	var n newcomer
	r := bootRented(t, patient, slices.Repeat([]netlab.Access{netlab.Public}, 4), n.equip(t, "m4"))
	n.begin(r.site, r.outside, "198.51.100.1", "203.0.113.1")
	const sql = "fleetctl exec gallery-db -- psql --username=postgres --host=127.0.0.1 --no-align --tuples-only --command "
	wantClosed := func() {
		t.Helper()
		for _, addr := range []string{"203.0.113.1", "203.0.113.2", "203.0.113.3"} {
			reaches := func(port string) bool {
				_, err := r.fromOutside("timeout 2 bash -c '</dev/tcp/" + addr + "/" + port + "'")
				return err == nil
			}
			if !reaches("443") || reaches("5432") {
				t.Errorf("from outside, %s must answer at 443, and not at 5432", addr)
			}
		}
	}

	n.takeSteps("tutorial.md", "1", "2", "3")
	m1 := r.unpack("gallery.txtar")
	transcript(t, m1, `
$ fleetctl apply gallery
5432
^Site: https://shop.example.com$
$ eventually `+sql+`'select 1'
$ `+sql+`"create table orders (name text); insert into orders values ('rope'); create table ticks (n int)"
$ fleetctl exec gallery-web -- sh -c 'echo sail >/uploads/photo'
$ systemd-run --unit=load `+sql+`'do $$$$ begin loop insert into ticks values (1); commit; perform pg_sleep(0.2); end loop; end $$$$'
$ eventually `+sql+`'select count(*) > 0 from ticks'
^t$
$ fleetctl apply banner && echo second >banner/text && fleetctl apply banner
$ ! strake backup --to s3:https://s3.example.com/strake --env-file s3.env
strake recovery-key`)
	wantClosed()
	n.takeSteps("tutorial.md", "5")
	transcript(t, m1, `
$ systemctl is-active load && strake status
^gallery +yes +https://shop.example.com +.* \S+ old
$ eventually strake status
^gallery +yes +https://shop.example.com +by command, loses last writes `)

	for i := range 3 {
		r.powerOff(i)
	}
	for i := range 3 {
		r.internet.Set(r.hosts[i], netlab.Link{})
		n.reinstall(i)
	}
	n.takeSteps("bad-day.md#all-is-lost", "2", "3")
	transcript(t, r.machines[0], `
$ fleetctl volume restore --all --yes
$ eventually `+sql+`'select name from orders'
^rope$
$ eventually fleetctl exec banner-web -- cat /text
# The new machines have neither the folder nor the images of its builds.
^second$
$ fleetctl rollback banner 1 && fleetctl exec banner-web -- cat /text
^first$`)
	transcript(t, n.laptop, `
$ eventually curl --fail https://shop.example.com/photo
^sail$`)
	wantClosed()
}

// Only m2 can have a pool.
func TestVolumesAreSavedAndMovedWithAndWithoutAPool(t *testing.T) {
	s := bootPools(t, 3, quickCopies, func(c *machinelab.Config) {
		if c.Name != "m2" {
			delete(c.Files, "/etc/tmpfiles.d/loop.conf")
		}
	})
	s.form()
	m1, m2 := s.unpack("inplace.txtar"), s.machines[1]
	const read = "fleetctl exec player -- busybox cat /rows/row /conf/seed /media/film | xargs"
	const inPool = "ls /var/lib/strake-pool/*/live-* | xargs"
	transcript(t, m1, `
$ mkdir -p /mnt/media && mount -t tmpfs -o size=300m none /mnt/media && echo film >/mnt/media/film
$ fleetctl apply player && podman exec player sh -c 'echo one >/rows/row' && ! ls /var/lib/strake-pool
$ `+toRepository+` && fleetctl volume list --fields=volume,backup
^/mnt/media\s+\S+ old, tested
^/var/lib/ledger\s+\S+ old, tested
^rows\s+\S+ old, tested
$ xargs </var/lib/ledger/starts && strake status
^m1$
# A file that keeps changing fails the commands.
$ systemd-run --unit=load sh -c 'while sleep 0.05; do echo torn >>/mnt/media/film; done'
$ eventually grep -q torn /mnt/media/film
$ ! fleetctl backup && ! strake status
^volume /mnt/media: on m1: the files have changed while they were read
^Problem: the backup of volume /mnt/media cannot be made whole
$ systemctl stop load && podman exec player sh -c 'echo two >/rows/row' && fleetctl volume restore --yes rows && `+read+`
^one seed film$
$ grep -c torn /mnt/media/.kept-1/film && rm -r /mnt/media/.kept-1 && fleetctl backup
$ fleetctl volume restore rows --to /root/old && cat /root/old/rows/row
^one$
$ fleetctl volume move rows m2 && `+read+`
^one seed film$`)
	transcript(t, m2, `
$ `+inPool+`
^player.container-conf\S+ rows var-lib-ledger\S+$
$ fleetctl exec player -- sh -c 'echo three >/rows/row' && fleetctl volume move rows m3 && `+read+`
^three seed film$
$ fleetctl backup`)
	s.powerOff(2)
	transcript(t, m1, `
$ eventually ! strake status
^Problem: volume rows gets no backups, because it is out of reach on m3
$ ! fleetctl backup
^volume rows: m3 is down$
$ fleetctl volume restore rows m2 --yes && `+read+`
^three seed film$
$ fleetctl exec player -- sh -c 'echo four >>/rows/row' && fleetctl backup`)
	transcript(t, m2, `
$ xargs </var/lib/ledger/starts
^m1 m1 m2 m3 m2$`)
}
