//go:build linux && soak

package machines_test

// A scene is an input with the commands that are timed on it. testdata/everyday.txtar sets it up.
type scene struct {
	name  string
	input string // for N=10
	rows  []row
}

// A row is a command beside its peer or floor. The commands have the variables of their scene, and $RUN.
type row struct {
	name, strake string
	peerName     string
	peer         string
	// before is not timed, and runs for both. beforeStrake runs only for Strake.
	before, beforeStrake string
}

func logRows() []row {
	return []row{
		{name: "journal --since 1h --lines 10", strake: "fleetctl journal --since 1h --lines 10 $P", peerName: "journalctl", peer: "journalctl -t $P --since=-1h -n 10"},
		{name: "journal --grep, one hit", strake: "fleetctl journal --grep needle $P", peerName: "journalctl", peer: "journalctl -t $P -g needle"},
		{name: "journal --grep --lines 10", strake: "fleetctl journal --grep '[0-9]{3}' --lines 10 $P", peerName: "journalctl", peer: "journalctl -t $P -g '[0-9]{3}' -n 10"},
		{name: "journal, all lines", strake: "fleetctl journal --lines=-1 $P", peerName: "journalctl", peer: "journalctl -t $P --all"},
		{name: "logs, all lines", strake: "fleetctl logs $P", peerName: "Compose", peer: "compose logs"},
		{name: "logs --tail 10", strake: "fleetctl logs --tail 10 $P", peerName: "Compose", peer: "compose logs --tail 10"},
	}
}

func volumeRows() []row {
	const folder = "/var/lib/containers/$P"
	return []row{
		{name: "backup, unchanged", strake: "fleetctl backup", peerName: "restic", peer: "restic backup -q " + folder},
		{name: "backup with its test", strake: "strake backup --now", peerName: "restic", peer: "tested_backup"},
		{name: "volume list", strake: "fleetctl volume list", peerName: "du", peer: "docker volume ls && du -s " + folder},
		{name: "volume points", strake: "fleetctl volume points ${P}_rows", peerName: "restic", peer: "restic snapshots"},
		{name: "volume export", strake: "fleetctl volume export ${P}_rows | cat", peerName: "tar", peer: "tar -C " + folder + " -c . | cat"},
		{name: "volume import", beforeStrake: "fleetctl stop $P-db.container", strake: "import", peerName: "tar and sync", peer: "untar"},
	}
}

func serviceRows() []row {
	compose := func(name, strake, peer string) row {
		return row{name: name, strake: strake, peerName: "Compose", peer: "compose " + peer}
	}
	docker := func(name, strake, peer string) row {
		return row{name: name, strake: strake, peerName: "Docker", peer: peer}
	}
	return []row{
		compose("apply, unchanged", "fleetctl apply $P", "up -d"),
		compose("diff", "fleetctl diff $P", "up -d --dry-run"),
		compose("ps", "fleetctl ps $P", "ps"),
		compose("status of an application", "fleetctl status $P", "ps"),
		compose("application list", "fleetctl application list", "ls"),
		compose("releases", "fleetctl releases $P", "ls"),
		compose("cat", "fleetctl cat $P-s1.container", "config s1"),
		compose("exec true", "fleetctl exec $P-s1 -- busybox true", "exec -T s1 busybox true"),
		compose("run true", "cd $P && fleetctl run s1 -- busybox true", "run -T --rm s1 busybox true"),
		compose("restart", "fleetctl restart $P-s1.container", "restart s1"),
		compose("stop and start", "fleetctl stop $P-s1.container && fleetctl start $P-s1.container", "stop s1 && compose start s1"),
		docker("strake status", "strake status || true", "docker node ls && docker ps"),
		docker("list-units", "fleetctl list-units", "docker ps"),
		docker("list-machines", "fleetctl list-machines", "docker node ls"),
		docker("explain", "fleetctl explain $P-s1", "docker inspect $P-s1-1"),
		docker("events", "fleetctl events", "docker events --since 1h --until 0s"),
		docker("secret list", "fleetctl secret list", "docker secret ls"),
		docker("image list", "fleetctl image list", "docker images"),
		docker("GET /status", "fleet status", "dockerd containers/json"),
		docker("GET /units", "fleet units", "dockerd containers/json"),
		docker("GET /state", "fleet state", "dockerd containers/json"),
		docker("GET /findings", "fleet findings", "dockerd containers/json"),
		docker("the page", "page", "dockerd containers/json"),
		docker("the page of an application", "page applications/$P", "dockerd containers/json"),
		docker("the page of a unit", "page units/$P-s1.container", "dockerd containers/$P-s1-1/json"),
	}
}

func everydayScenes() []scene {
	return []scene{
		{"logs", "100,000 lines", logRows()},
		{"odd_logs", "5,000 binary lines of 2 KB", logRows()},
		{"services", "30 services", serviceRows()},
		{"plan", "one service", []row{
			{name: "apply -n, 2,000 names", strake: "fleetctl apply -n $P", peerName: "Compose", peer: "compose config"},
			{name: "apply -n, 1,000 volumes", strake: "fleetctl apply -n ${P}v", peerName: "Compose", peer: "P=${P}v compose config"},
		}},
		{"rollout", "10 instances", []row{
			{name: "rollout", strake: "REV=$RUN fleetctl apply $P", peerName: "Swarm", peer: "docker service update -q --no-resolve-image --env-add REV=$RUN $P"},
		}},
		{"build", "5,000 files", []row{
			{name: "rebuild and deploy", before: "echo $RUN >$P/main", strake: "fleetctl apply $P", peerName: "Compose", peer: "compose up -d --build"},
		}},
		{"images", "six images on 150 MB", []row{{
			name: "image load", before: "new_archive", strake: "fleetctl image load /var/lib/containers/archive/all.tar",
			peerName: "Podman", peer: "podman load -q -i /var/lib/containers/archive/all.tar",
		}}},
		{"small", "20,000 files", volumeRows()},
		{"large", "two files of 50 MB", volumeRows()},
		{"deep", "20,000 files, 40 folders deep", volumeRows()},
	}
}
