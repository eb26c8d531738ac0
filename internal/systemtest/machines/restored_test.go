//go:build linux

package machines_test

import "testing"

// One volume of the player is outside the pool, so all its volumes come back as files, and leave their group.
func TestADrillKnowsTheBackupsOfItsVolumesAndTheIDsOfTheirOwner(t *testing.T) {
	s := bootPools(t, 2, quickCopies)
	live, spare := s.unpack("inplace.txtar"), s.machines[1]
	write(t, live, "/root/diary/diary.container", "[Container]\nImage=localhost/web\nRunInit=yes\nExec=/bin/busybox sleep 100000\n"+
		"Volume=pages:/pages\n[X-Fleet]\nOwner=ann\nHealthGrace=1s\n")
	transcript(t, live, `
$ useradd -u 1500 -m ann && mkdir -p /mnt/media && ./strake up && fleetctl apply player && fleetctl apply diary
$ fleetctl exec diary -- sh -c 'umask 77; echo dear >/pages/first' && `+toRepository)
	transcript(t, spare, `
$ useradd -u 1501 -m ann && mkdir -p /mnt/media && ./strake restore --drill --key-file /mnt/backup/key --from /mnt/backup/restic
$ eventually ! fleetctl volume restore pages --yes
the user ann has other IDs on m2 \(UID 1501 with 100000-165535; GID 1501 with 100000-165535\) than the files of volume pages \(UID 1500 
$ usermod -u 1500 ann && groupmod -g 1500 ann
$ eventually fleetctl volume restore pages --yes
$ fleetctl volume restore --all --yes && fleetctl exec diary -- busybox cat /pages/first
^dear$
$ fleetctl volume list --fields=volume,host,backup | tee list && ! grep none list && strake status
^rows\s+m2\s+\S+ old,
^player .* old, turned off$`)
}
