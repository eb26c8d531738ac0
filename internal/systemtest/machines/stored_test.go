//go:build linux

package machines_test

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/kv"
)

var recordRelease = flag.String("record", "", "`commit` whose machines TestRecordMachines records")

// releasesWithPools have the files of two machines in ../testdata/releases.
var releasesWithPools = []string{"762f4f21", "b5be10c5", "0dc8d903"}

// testedReleases has only the last release in a sample.
func testedReleases() []string {
	return sweep.Pick(releasesWithPools[len(releasesWithPools)-1:], releasesWithPools)
}

// hasWiki reports whether the record of a release has the Compose project wiki, which needs cluster level 6.
func hasWiki(release string) bool { return release != "762f4f21" }

// hasDiary reports whether the record of a release has the Compose project diary, which needs cluster level 7.
func hasDiary(release string) bool { return slices.Index(releasesWithPools, release) >= 2 }

const (
	// storedFiles has all that Strake stores on a machine, with the data of Podman and of the registry.
	storedFiles = "etc/strake.yaml var/lib/strake* var/lib/fleet var/lib/plain var/lib/containers"
	exactTar    = "tar --xattrs --xattrs-include='*' --numeric-owner --sparse -C /"
	readShop    = "fleetctl exec db -- busybox cat /version /password /files/logo /rows/rows | xargs"
	readWiki    = "fleetctl exec wiki-web -- busybox cat /edition /pages/page | xargs"
	readDiary   = "fleetctl exec diary-app -- busybox cat /draft /run/secrets/token /files/note | xargs"
	withGrant   = "fleetctl --endpoint https://10.77.0.1:49153 --token-file /mnt/backup/"
)

func storedArchive(release string, machine int) string {
	return fmt.Sprintf("../testdata/releases/%s-m%d.tar.gz", release, machine+1)
}

// withStoredID gives a machine the ID that it has in the records.
func withStoredID(c *machinelab.Config) {
	c.Files["/etc/machine-id"] = machinelab.File{Content: fmt.Sprintf("%s%031d\n", c.Name[1:], 0)}
}

// extract unpacks some paths of a recorded machine, or all.
func (s *site) extract(release string, machine int, paths string) {
	archive, err := os.ReadFile(storedArchive(release, machine))
	ok(s.T, err)
	_, err = s.machines[machine].Run(limited(s.T), string(archive), "sh", "-c", exactTar+" -xz "+paths)
	ok(s.T, err)
}

// TestRecordMachines is a step of ../testdata/releases/record. The file rows of the volume rows ends up as:
//
//	one            in the first backup
//	one two        in the last backup
//	one two kept   in kept data
//	one two live   in the live data on m1, and in its copy on m2
//
// The project wiki has had one update of its built image. Its file page has "old" in the point from before that
// update, and "old new" in the live data and in the backups. The point would expire after a week, so the record
// has it with a later end.
//
// The project diary has two releases, each with its own image and secret. Its volume is outside the pool.
func TestRecordMachines(t *testing.T) {
	if *recordRelease == "" {
		t.Skip("needs the flag -record")
	}
	s := bootPools(t, 2, quickCopies, withStoredID, withRelease(t, *recordRelease))
	m := s.serveImages()
	s.unpack("stored.txtar")
	run(t, m, "/root/strake up")
	s.join(s.machines[1], m)
	add := func(row string) string { return "podman exec db busybox sh -c 'echo " + row + " >>/rows/rows'" }
	transcript(t, m, `
$ fleetctl apply wiki && podman exec wiki-web-1 busybox sh -c 'echo old >/pages/page'
$ echo second >wiki/edition && fleetctl apply wiki && podman exec wiki-web-1 busybox sh -c 'echo new >>/pages/page'
$ eventually ./keep-point.sh
$ fleetctl apply diary && podman exec diary-app-1 busybox sh -c 'echo noted >/files/note'
$ echo second >diary/draft && echo late >diary/token && fleetctl apply diary
$ strake alerts --command 'cat >>/root/alerts'
$ ./release.sh v1 && fleetctl secret set registry-auth <auth.json && echo hunter2 | fleetctl secret set db-password
$ fleetctl apply shop && echo written >/var/lib/plain/note && ./release.sh v2
$ for role in admin operate; do strake grant add $role --role $role >/mnt/backup/$role || exit; done
$ `+add("one")+` && podman exec db busybox sh -c 'chown 70:71 /rows/rows && chmod 640 /rows/rows'
$ strake recovery-key >/mnt/backup/key && strake backup --to /mnt/backup/restic && date -u +%FT%TZ >/mnt/backup/first && sleep 1
$ `+add("two")+` && strake backup --now
$ `+add("kept")+` && fleetctl volume restore --yes rows && `+add("live")+`
$ eventually `+allCopied+`
$ eventually strake status && `+readShop+`
keeps unused data
^v1 hunter2 logo one two live$`)
	for _, m := range s.machines {
		run(t, m, "systemctl kill --kill-whom=main -s STOP strake") // the store stays as after a crash
	}
	for i, paths := range []string{storedFiles + " mnt/backup", storedFiles} {
		transcript(t, s.machines[i], `
$ podman rm --all --force && podman rmi localhost/web && podman image prune --force && rm -rf /var/lib/containers/cache
$ sync -f /var/lib/strake-pool && fsfreeze -f /var/lib/strake-pool && { cp --sparse=always /var/lib/strake-pool.img .; fsfreeze -u /var/lib/strake-pool; }
$ mv strake-pool.img /var/lib && cd / && `+exactTar+` --exclude='var/lib/strake-pool/*' -cf /root/stored.tar $(ls -d `+paths+` 2>/dev/null)`)
		ok(t, os.WriteFile(storedArchive(*recordRelease, i), []byte(run(t, s.machines[i], "gzip -9n </root/stored.tar")), 0o644))
	}
}

func TestTheMachinesOfEachReleaseStartOnTheirData(t *testing.T) {
	t.Parallel()
	for _, release := range testedReleases() {
		t.Run(release, func(t *testing.T) {
			s := bootPools(t, 2, quickCopies, withStoredID)
			for i := range s.machines {
				s.extract(release, i, "")
			}
			m := s.serveImages()
			s.unpack("stored.txtar")
			for _, m := range s.machines {
				run(t, m, "/root/strake install")
			}
			transcript(t, m, `
$ eventually `+readShop+`
# The tag of the image has moved to v2.
^v1 hunter2 logo one two live$
$ eventually strake status && systemctl is-active plain && cat /var/lib/plain/note
^Cluster level: `+fmt.Sprint(kv.MaxLevel)+`$
^written$
$ fleetctl application list --no-legend
^shop\s.*db.container,plain.service$
$ fleetctl volume restore rows --to /root/kept --kept $(fleetctl volume list | awk '/former data/ {print $1}') && xargs <kept/rows/rows
^one two kept$
$ ! `+withGrant+`operate backup && `+withGrant+`admin backup --test && fleetctl events
# The test of the backup also compares the copy with the live data.
^this needs the role admin, and grant operate has the role operate$
its restore is tested
grant admin has asked for a backup
$ fleetctl volume move rows m2 && `+readShop+`
^v1 hunter2 logo one two live$`)
			if hasDiary(release) {
				useRecordedDiary(t, m)
			} else {
				useServiceOutsideThePool(t, m)
			}
			if hasWiki(release) {
				useRecordedWiki(t, m)
			}
		})
	}
}

// useServiceOutsideThePool uses a service from before the safe defaults.
func useServiceOutsideThePool(t *testing.T, m *machinelab.Machine) {
	transcript(t, m, `
$ fleetctl apply -n shop
# The next apply writes the new defaults.
^replace plain.service$
$ fleetctl stop plain && rm -r /var/lib/plain && mkdir /var/lib/plain && fleetctl start --no-block plain
$ eventually ! strake status
# The new folder lacks the recorded epoch.
fleetctl volume accept /var/lib/plain`)
}

// useRecordedWiki uses the record of a build, the images that m2 keeps, and the point from before an update.
func useRecordedWiki(t *testing.T, m *machinelab.Machine) {
	transcript(t, m, `
$ echo second >wiki/edition && fleetctl apply wiki
\ANothing to change\n\z
$ fleetctl volume move wiki_pages m2 && `+readWiki+`
^second old new$
$ fleetctl volume move wiki_pages m1 && fleetctl volume undo --yes wiki_pages && `+readWiki+`
^first old$`)
}

// useRecordedDiary uses the receiver of alerts, and the image and the secret of an earlier release.
func useRecordedDiary(t *testing.T, m *machinelab.Machine) {
	transcript(t, m, `
$ strake alerts
the command: cat >>/root/alerts$
$ echo second >diary/draft && echo late >diary/token && fleetctl apply diary && fleetctl apply -n shop
\A(Nothing to change\n){2}\z
$ `+readDiary+`
^second late noted$
$ fleetctl rollback diary --yes && `+readDiary+`
^Release 3 of diary goes back to 1$
^first early noted$`)
}

func TestTheRepositoryOfEachReleaseRestoresWithoutAWrite(t *testing.T) {
	t.Parallel()
	for _, release := range testedReleases() {
		t.Run(release, func(t *testing.T) {
			s := bootPools(t, 1, quickCopies)
			s.extract(release, 0, "mnt/backup var/lib/containers/registry")
			m := s.serveImages()
			transcript(t, m, `
$ mount -o remount,bind,ro /mnt/backup && ./strake restore --from /mnt/backup/restic --key-file /mnt/backup/key
$ fleetctl volume points rows --fields time,kind | awk '/backup/ {print "It is from", $1, $2; exit}' >last && test -s last
$ eventually strake status | grep -Ff last
$ mount -t tmpfs none /mnt/backup && ! fleetctl volume restore --yes rows && umount /mnt/backup
m1 cannot read the repository: restic snapshots: exit status 10: Fatal: repository does not exist.*and repeat the command$
$ fleetctl volume restore --yes rows && `+readShop+` && podman exec db busybox stat -c '%u:%g %a' /rows/rows
^v1 hunter2 logo one two$
^70:71 640$
$ fleetctl volume restore rows --at $(cat /mnt/backup/first) --to /root/first && xargs <first/rows/rows
^one$`)
			if hasWiki(release) {
				transcript(t, m, `
$ fleetctl volume restore wiki_pages --to /root/pages && xargs <pages/wiki_pages/page
^old new$`)
			}
			if hasDiary(release) { // only the repository has the image
				transcript(t, m, `
$ fleetctl volume restore --yes diary_files && `+readDiary+`
^second late noted$`)
			}
		})
	}
}
