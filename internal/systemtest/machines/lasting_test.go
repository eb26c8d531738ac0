//go:build linux

package machines_test

import "testing"

func TestAComposeServiceKeepsWhatDockerKeeps(t *testing.T) {
	s := bootSite(t, 1, calm)
	m := s.unpack("lasting.txtar")
	run(t, m, "/root/images.sh && /root/strake up")
	transcript(t, m, `
$ echo old | fleetctl secret set key && fleetctl apply shop && fleetctl apply shop && fleetctl diff shop && fleetctl volume list
^Nothing to change$
^shop_db_data\s+m1\s
$ podman exec shop-db-1 sh -c 'pwd; stat -c "%u:%g %a" /data /cache; echo a >>/data/rows' && podman exec shop-reader-1 cat /data/rows
# The volume is filled from the image, and volumes_from wins over a VOLUME.
\A/new/work dir\n999:998 750\n1000:2000 770\nseed\na\n\z
$ systemctl kill -s KILL shop-db
$ eventually podman exec shop-db-1 cat /own/starts /data/rows
\Astart\nstart\nseed\na\n\z
$ cat /proc/$(podman inspect -f '{{.State.Pid}}' shop-db-1)/cgroup
# systemd and the guard end a service by its control group.
/shop-db.service/
$ echo new | fleetctl secret set key && fleetctl restart shop-db.container
$ podman exec shop-db-1 cat /own/starts /data/rows /run/secrets/key
\Astart\nstart\nstart\nseed\na\nstop\nnew\n?\z`)
	s.powerOff(0)
	s.powerOn(0)
	transcript(t, s.machines[0], `
$ eventually podman exec shop-db-1 grep -c start /own/starts && strake status
\A4\n
$ sed -i '0,/store:1/s//store:2/' shop/compose.yaml && fleetctl apply shop && fleetctl apply shop && fleetctl volume list
^Nothing to change$
^shop_db_more\s+m1\s
$ podman exec shop-db-1 sh -c 'cat /own/starts; grep -c a /data/rows; echo b >/more/file'
# An update drops the files of the container, and only these.
\Astart\n1\n\z
$ sed -i 's/store:2/store:3/' shop/compose.yaml && fleetctl apply shop
the unit no longer mounts shop_db_data; that data stays on m1
$ sed -i 's|^    tmpfs:|    volumes: [/data]\n&|' shop/compose.yaml && fleetctl apply shop >/dev/null 2>&1 && podman exec shop-db-1 sh -c 'grep -c a /data/rows; cat /more/file'
\A1\nb\n\z
$ fleetctl apply -n --print shop >printed && rm shop/compose.yaml && mv printed shop/shop.quadlets && fleetctl apply shop
\ANothing to change\n\z
$ fleetctl application destroy shop
$ eventually podman ps -aq | wc -l
\A0\n
$ mkdir earlier && fleetctl apply -n --print old | sed '/^\[X-Compose\]/,/^$/d' >earlier/old.quadlets && fleetctl apply --name old earlier
$ podman exec old-db-1 sh -c 'echo a >>/data/rows' && ! fleetctl diff old
$ eventually strake status
old-db.container on m1: each stop deletes the data in /data
$ cp -r old broken && echo '    command: sh -c "exit 1"' >>broken/compose.yaml && ! fleetctl apply --name old broken
$ eventually podman exec old-db-1 cat /data/rows
# The service of the earlier release has returned, and has the write of its shutdown, too.
\Aseed\na\nstop\n\z
$ fleetctl apply old >/dev/null && podman exec old-db-1 sh -c 'cat /data/rows; stat -c "%u:%g %a" /data' && strake status | grep -c deletes; fleetctl volume list
\Aseed\na\nstop\nstop\n999:998 750\n0\n
^old_db_data\s+m1\s`)
}

func TestComposeFoldersAreCreatedOnlyIfNoMachineHasThem(t *testing.T) {
	s := bootPools(t, 3, quickCopies)
	s.form()
	m := s.unpack("lasting.txtar")
	for _, other := range s.machines {
		write(t, other, "/root/images.sh", run(t, m, "cat /root/images.sh"))
		run(t, other, "sh -e /root/images.sh")
	}
	run(t, s.machines[1], "mkdir /srv/media && echo film >/srv/media/old")
	write(t, s.machines[2], "/etc/systemd/system/mnt-disk.mount", "[Mount]\nWhat=tmpfs\nType=tmpfs\nWhere=/mnt/disk\n")
	transcript(t, m, `
$ fleetctl apply notes && fleetctl apply notes && ! ls /opt/appdata /srv/media
^WARNING: compose.yaml: line 5: service app: volumes: /opt/appdata/notes exists on no machine, so it is created as an empty folder$
^Nothing to change$
$ ! fleetctl apply films
the external volume shared exists on no machine: create it with fleetctl volume import --new --machine MACHINE shared
$ ! echo junk | fleetctl volume import --new --machine m2 shared && ! fleetctl apply -n films
the tar file is incomplete
$ tar -C notes -c . | fleetctl volume import --new --machine m2 shared && fleetctl apply films
/srv/media/films exists on no machine, so it is created
$ ! tar -C notes -c . | fleetctl volume import --new --machine m3 shared
exists already
$ fleetctl apply -n unsure
/mnt/disk/app is not created, because its disk is not mounted on m3
/srv/read exists on no machine, and no service may create it
/srv/strict exists on no machine, and no service may create it
/srv/new exists on no machine, so it is created
$ fleetctl stop notes-app.container notes-viewer.container`)
	s.on("films-app", "hostname; podman exec films-app-1 busybox ls /shared; ls /srv/media; stat -c %a /opt/appdata/notes", "m2 compose.yaml films old 755")
	run(t, s.machines[1], "mv /opt/appdata /opt/away")
	transcript(t, m, `
$ ! fleetctl apply notes
/opt/appdata/notes is missing
$ fleetctl application destroy notes && fleetctl application destroy films
$ fleetctl cordon m1 && fleetctl cordon m2 && fleetctl apply copied && fleetctl uncordon m1`)
	run(t, s.machines[1], "test ! -e /opt/appdata")
	s.on("copied-db", `hostname; podman exec -u 0 copied-db-1 sh -c 'echo a >>/data/rows; echo b >/files/b; stat -c "%u:%g %a" /data'`, "m3 999:998 750")
	transcript(t, m, `
$ eventually `+allCopied+`
$ fleetctl drain m3`)
	s.on("copied-db", "hostname; podman exec copied-db-1 cat /data/rows /files/b", "m1 seed a stop b")
	transcript(t, s.machines[2], `
$ eventually podman ps -aq | wc -l
\A0\n`)
	s.powerOff(2)
	transcript(t, m, `
$ eventually ! fleetctl apply -n unsure
/srv/new is not created, because m3 .*may have it`)
}
