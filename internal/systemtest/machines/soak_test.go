//go:build linux && soak

package machines_test

import (
	"cmp"
	"crypto/tls"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/schedule/record"
)

var (
	soakEvents = flag.Int("soak.events", 100, "number of random events")
	soakSeed   = flag.Uint64("soak.seed", 1, "seed of the events")
	soakCycle  = flag.String("soak.cycle", "", "events to repeat in this order, separated by commas; default: random ones")
)

var (
	soakPorts = map[string]string{
		"orders.container": "8101", "front.container": "8102", "notes.container": "8103", "cache.container": "8104",
		"ledger.container": "8105", "web@1.service": "8111", "web@2.service": "8112",
	}
	soakDatabases = []string{"orders.container", "notes.container", "ledger.container"}
)

// noticeTime is how long the status may call a dead service working: the TTL of a machine, and an election.
const noticeTime = 15 * time.Second

// soak asks the services themselves, at the addresses of all machines.
type soak struct {
	*rack
	*rand.Rand
	client       *machinelab.Machine // no fault hits it during an event
	clone        *machinelab.Machine // is not in the cluster
	web          *http.Client
	greenAndDown time.Time     // since when the status is green and the site fails; zero otherwise
	falseGreen   time.Duration // the sum of such times
	longest      time.Duration // the longest of them
	looks        int
	acknowledged map[string][]string  // rows by database
	unnoticed    map[string]time.Time // since when a dead service counts as working
}

func TestSoak(t *testing.T) {
	s := &soak{
		rack: bootRack(t, 6, "reboot: {windows: ''}\n", withLoopDevices), Rand: rand.New(rand.NewPCG(*soakSeed, 0)),
		acknowledged: map[string][]string{}, unnoticed: map[string]time.Time{},
	}
	s.clone, s.machines = s.machines[5], s.machines[:5]
	s.form()
	s.join(s.machines[3], s.machines[0])
	s.join(s.machines[4], s.machines[0])
	s.client = s.unpack("soak.txtar")
	run(t, s.client, "cd /root/shop && ln -s web@.service web@1.service && ln -s web@.service web@2.service && fleetctl apply .")
	s.ownCertificate()
	write(t, s.client, "/root/served/store@.container", servedWeb)
	write(t, s.client, "/root/served/db.service", guardedUnit)
	run(t, s.client, "fleetctl apply /root/served && fleetctl scale store=2")
	s.web = s.rack.client(&tls.Config{InsecureSkipVerify: true})
	s.web.Timeout = 2 * time.Second
	clients, counts := s.startClients(byPort, byName), map[string]int{}
	for n := range *soakEvents {
		event := s.pick("power cut", "cut link", "frozen daemon", "drain", "good rollout", "bad rollout", "reboot", "update", "killed service", "blackout",
			"lost volume", "stale volume", "clone", "read-only disk", "hung proxy", "fail-over")
		if cycle := strings.Split(*soakCycle, ","); *soakCycle != "" {
			event = cycle[n%len(cycle)]
		}
		target := s.IntN(len(s.machines))
		if event == "fail-over" {
			target = s.indexOf("ledger.container")
		}
		t.Logf("%s event %d: %s, m%d", time.Now().Format(time.TimeOnly), n, event, target+1)
		s.client = s.machines[(target+1)%len(s.machines)]
		s.do(event, target)
		isCrash := slices.Contains([]string{"power cut", "cut link", "frozen daemon", "blackout", "hung proxy", "fail-over"}, event)
		s.settle(isCrash)
		if isCrash {
			clients.take(event)
		} else {
			clients.wantNoLoss(event)
		}
		if t.Failed() { // while the journals still have the cause
			s.fail("after the "+event, run(t, s.client, "strake status; fleetctl events; true"))
		}
		counts[event]++
	}
	t.Logf("the status was green while the site was down for %.0f s in all, and for at most %.0f s in a row", s.falseGreen.Seconds(), s.longest.Seconds())
	t.Logf("db.service has had %d copies", len(s.lives()))
	t.Logf("%v; %d looks at %d services; acknowledged rows: %d, %d and %d", counts, s.looks, len(soakPorts),
		len(s.acknowledged[soakDatabases[0]]), len(s.acknowledged[soakDatabases[1]]), len(s.acknowledged[soakDatabases[2]]))
}

func (s *soak) pick(list ...string) string { return list[s.IntN(len(list))] }

func (s *soak) do(event string, i int) {
	m, name := s.machines[i], fmt.Sprint("m", i+1)
	outage := fmt.Sprint("sleep ", 2+s.IntN(22))
	file := s.pick("orders.container", "front.container", "notes.container", "cache.container", "web@.service", "store@.container")
	folder := map[bool]string{false: "shop", true: "served"}[file == "store@.container"]
	switch event {
	case "power cut":
		s.powerOff(i)
		s.watch(s.client, outage)
		s.powerOn(i)
	case "fail-over":
		s.powerOff(i)
		s.lookUntil("the fail-over", func(status string, _ bool) bool { return strings.Contains(status, "has failed over") })
		s.powerOn(i)
	case "blackout":
		for i := range s.machines {
			s.powerOff(i)
		}
		for _, i := range s.Perm(len(s.machines)) {
			s.powerOn(i)
		}
	case "cut link":
		s.setCut(i, true)
		s.watch(s.client, outage)
		s.setCut(i, false)
	case "frozen daemon":
		s.watch(m, "systemctl kill --kill-whom=main -s STOP strake && "+outage+" && systemctl kill --kill-whom=main -s CONT strake")
	case "killed service":
		unit := s.pick(slices.Sorted(maps.Keys(soakPorts))...)
		run(s.T, s.machines[s.indexOf(unit)], "systemctl kill -s KILL "+strings.TrimSuffix(unit, ".container"))
	case "lost volume", "stale volume":
		s.harmVolume(event)
	case "clone":
		write(s.T, s.clone, "/root/disk", run(s.T, m, "tar -cz --exclude=store -C / etc/machine-id var/lib/strake etc/systemd/system/strake.service | base64"))
		s.watch(s.clone, "base64 -d /root/disk | tar -xz --overwrite -C / && cp /root/strake /usr/bin && systemctl daemon-reload && systemctl start strake && sleep 15 && "+
			`test ! -e /root/beats && test -z "$(podman ps -aq)" && strake leave --force && rm -r /var/lib/strake.left-*`)
	case "read-only disk":
		run(s.T, m, "mount --rbind /var/lib/containers /var/lib/containers && mount -o remount,bind,ro /var/lib/containers")
		s.lookUntil("the condition", func(status string, _ bool) bool { return strings.Contains(status, name+" cannot run containers") })
		// The bind mount hides the mounts of running containers. While it stays, Podman cannot remove those.
		run(s.T, m, "mount --make-rprivate /var/lib/containers && umount --lazy /var/lib/containers")
	case "hung proxy":
		run(s.T, s.machines[s.holder()], "systemctl kill -s STOP ingress")
		s.lookUntil("the problem", func(status string, _ bool) bool { return strings.Contains(status, "Problem: ingress.service") })
	case "drain": // it fails on a machine with data
		s.watch(s.client, "{ fleetctl drain "+name+" || fleetctl volume list | grep -w "+name+"; } && fleetctl uncordon "+name)
	case "good rollout":
		s.watch(s.machines[0], `cd /root/`+folder+` && printf '[Service]\nEnvironment=V=1\n' >>`+file+" && fleetctl apply .")
	case "bad rollout":
		s.watch(s.machines[0], `cd /root && rm -rf bad && cp -a `+folder+` bad && printf '[Service]\nExecStartPre=/bin/false\n' >>bad/`+file+" && ! fleetctl apply bad")
	case "reboot", "update":
		run(s.T, m, "touch /run/old && "+map[string]string{"reboot": "systemctl --no-block reboot", "update": "touch /run/reboot-required"}[event])
		s.lookUntil("the boot", func(string, bool) bool {
			_, err := m.Run(s.Context(), "", "sh", "-c", "test ! -e /run/old && systemctl is-active strake")
			return err == nil
		})
	}
}

// harmVolume takes the rows from a stopped database, or gives it a copy without their mark, until the status says so.
func (s *soak) harmVolume(event string) {
	const rows = "/var/lib/fleet/data/notes.container/data"
	m, harm := s.machines[s.indexOf("notes.container")], "true"
	if event == "stale volume" {
		harm = "cp -r " + rows + ".away " + rows + " && : >" + rows + "/rows"
	}
	run(s.T, m, "fleetctl stop notes.container && mv "+rows+" "+rows+".away && "+harm+" && fleetctl start --no-block notes.container")
	s.lookUntil("the problem", func(status string, _ bool) bool {
		return strings.Contains(status, "notes.container: waits for its data")
	})
	s.watch(m, "sleep 3 && rm -rf "+rows+" && mv "+rows+".away "+rows)
}

// watch runs a command, and looks at the services meanwhile.
func (s *soak) watch(m *machinelab.Machine, command string) {
	done := make(chan error, 1)
	go func() {
		_, err := m.Run(s.Context(), "", "sh", "-c", command)
		done <- err
	}()
	s.lookUntil(command, func(string, bool) bool { return len(done) > 0 })
	ok(s.T, <-done)
}

// settle waits until the status is green and each service answers on exactly one machine. It then
// checks the rows. Only a crash may leave rows in kept data.
func (s *soak) settle(isCrash bool) {
	var kept []string
	s.lookUntil("a healthy cluster", func(status string, allAnswer bool) bool {
		g := s.onlyGroup(s.client)
		if len(g.Kept) > 0 && s.movePhase(slices.Index(s.machines, s.client)) != "" {
			return false // the ledger answers before its fail-over ends, and a restore is refused until then
		}
		if isCrash && allAnswer && hasFoundKept(g) {
			for _, k := range g.Kept {
				kept = append(kept, s.takeKept(k)...)
			}
		}
		return allAnswer && slices.ContainsFunc(g.Holders, record.Holder.IsCurrent) &&
			strings.Contains(status, "Everything runs as desired") && strings.Count(status, "  up  ") == len(s.machines)
	})
	for _, db := range soakDatabases {
		var stored []string
		s.lookUntil("the rows of "+db, func(string, bool) bool {
			stored = strings.Fields(s.ask(soakPorts[db], "data/rows", ""))
			return len(stored) > 0
		})
		if db == "ledger.container" && kept != nil {
			before := len(s.acknowledged[db])
			s.acknowledged[db] = slices.DeleteFunc(s.acknowledged[db], func(row string) bool {
				return slices.Contains(kept, row) && !slices.Contains(stored, row)
			})
			s.Logf("%d rows were only in kept data", before-len(s.acknowledged[db]))
		}
		for _, row := range s.acknowledged[db] {
			if !slices.Contains(stored, row) {
				s.Fatalf("%s has lost row %s", db, row)
			}
		}
	}
}

// takeKept returns the rows in kept data of the ledger, and forgets that data.
func (s *soak) takeKept(k record.KeptData) []string {
	run(s.T, s.client, "fleetctl volume restore ledger --to /root/kept --kept "+k.Name+" && fleetctl volume forget --yes --kept "+k.Name)
	keeper := slices.IndexFunc(s.machines, func(m *machinelab.Machine) bool {
		return strings.HasPrefix(run(s.T, m, "cat /etc/machine-id"), k.Machine)
	})
	return strings.Fields(run(s.T, s.machines[keeper], "cat /root/kept/ledger/rows && rm -r /root/kept"))
}

// ask sends a request to all machines, and returns the answers.
func (s *soak) ask(port, path, flags string) string {
	return run(s.T, s.client, fmt.Sprintf("curl -sfZ --parallel-immediate --connect-timeout 0.5 -m 3 %s '10.77.0.[1-5]:%s/%s' 2>/dev/null; true", flags, port, path))
}

// lookUntil writes rows, and compares the status with the answers of the services, until a condition holds.
func (s *soak) lookUntil(what string, done func(status string, allAnswer bool) bool) {
	for start := time.Now(); ; time.Sleep(500 * time.Millisecond) {
		s.looks++
		for _, db := range soakDatabases {
			if row := fmt.Sprint(s.looks); strings.Contains(s.ask(soakPorts[db], "cgi-bin/add.sh?"+row, ""), "stored") {
				s.acknowledged[db] = append(s.acknowledged[db], row)
			}
		}
		asked := time.Now()
		answers := s.ask("{"+strings.Join(slices.Collect(maps.Values(soakPorts)), ",")+"}", "", `-w '%{http_code}:%{remote_port}\n'`)
		siteErr := post(s.web, byName)
		status, allAnswer := run(s.T, s.client, "strake status 2>&1; true"), true
		s.countFalseGreen(asked, siteErr != nil && strings.Contains(status, "Everything runs as desired"), status)
		for unit, port := range soakPorts {
			copies := strings.Count(answers, "200:"+port)
			allAnswer = allAnswer && copies == 1
			if copies > 0 || !regexp.MustCompile("(?m)^"+unit+" .* working").MatchString(status) {
				delete(s.unnoticed, unit)
			} else if s.unnoticed[unit] = cmp.Or(s.unnoticed[unit], time.Now()); asked.Sub(s.unnoticed[unit]) > noticeTime {
				s.fail(unit+" is dead, but counts as working", status)
			}
		}
		if done(status, allAnswer) {
			return
		}
		if time.Since(start) > enough {
			s.fail("timeout waiting for "+what, status)
		}
	}
}

// countFalseGreen measures the time from the first look with a green status and a failing site until the next other look.
func (s *soak) countFalseGreen(asked time.Time, holds bool, status string) {
	if holds {
		if s.greenAndDown = cmp.Or(s.greenAndDown, asked); asked.Sub(s.greenAndDown) > noticeTime {
			s.fail("the site is down, but the status is green", status)
		}
	} else if !s.greenAndDown.IsZero() {
		d := asked.Sub(s.greenAndDown)
		s.falseGreen, s.longest, s.greenAndDown = s.falseGreen+d, max(s.longest, d), time.Time{}
	}
}

func (s *soak) fail(reason, status string) {
	for i, m := range s.machines {
		log, _ := m.Run(s.Context(), "", "sh", "-c", "journalctl -b -o short-precise -u strake -u init.scope -n 200") // the machine may be off
		s.Logf("m%d:\n%s", i+1, log)
	}
	s.Fatalf("%s\n%s", reason, status)
}
