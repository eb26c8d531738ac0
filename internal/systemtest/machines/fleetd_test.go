//go:build linux

package machines_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

// tree contains the programs and units of Strake. TestMain removes it.
var tree string

var install = sync.OnceValue(func() (err error) {
	if tree, err = os.MkdirTemp("", "strake-tree-"); err != nil {
		return err
	}
	return machinelab.Install(context.Background(), tree)
})

// installed returns a directory for Config.Tree.
func installed(t *testing.T) string {
	t.Helper()
	ok(t, install())
	return tree
}

// example returns a file of the folder examples.
func example(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../../../examples", name))
	ok(t, err)
	return string(text)
}

// agentTTL is the time after which a silent machine is lost. It is long enough for a busy machine.
const agentTTL = 20 * time.Second

const hello = `[Service]
ExecStart=/bin/sh -c 'echo hello; exec sleep infinity'
[X-Fleet]
MachineMetadata=disk=ssd
`

// bootFleet boots a machine that runs etcd and fleetd.
func bootFleet(t *testing.T) *machinelab.Machine {
	t.Helper()
	m := boot(t, machinelab.Config{
		Name: "fleet",
		Tree: installed(t),
		Files: map[string]machinelab.File{
			"/etc/fleet/fleet.conf": {Content: fmt.Sprintf("metadata=\"disk=ssd\"\nagent_ttl=%v\n", agentTTL)},
			"/root/hello.service":   {Content: hello},
		},
	})
	run(t, m, "systemctl start etcd fleet.socket fleet")
	return m
}

// bootCluster boots three machines in one network. Each runs a member of etcd and fleetd. For
// root, see machinelab.Config.
func bootCluster(t *testing.T, root string) (*netlab.Network, []*netlab.Host, []*machinelab.Machine) {
	t.Helper()
	tree := installed(t)
	network, err := netlab.New(1)
	ok(t, err)
	t.Cleanup(network.Close)
	var hosts []*netlab.Host
	var members []string
	for i := range 3 {
		h, err := network.AddHost(fmt.Sprintf("m%d", i+1))
		ok(t, err)
		hosts = append(hosts, h)
		members = append(members, fmt.Sprintf("m%d=http://%s:2380", i+1, h.Addr()))
	}
	machines := make([]*machinelab.Machine, len(hosts))
	var booting sync.WaitGroup
	for i, h := range hosts {
		booting.Go(func() {
			machines[i] = boot(t, machinelab.Config{
				Name: fmt.Sprintf("m%d", i+1), Root: root, Host: h, Tree: tree,
				Files: map[string]machinelab.File{
					"/etc/default/etcd": {Content: fmt.Sprintf("ETCD_INITIAL_CLUSTER=%s\nETCD_LISTEN_PEER_URLS=http://%[2]s:2380\nETCD_INITIAL_ADVERTISE_PEER_URLS=http://%[2]s:2380\n",
						strings.Join(members, ","), h.Addr())},
					"/etc/fleet/fleet.conf": {Content: fmt.Sprintf("public_ip=%s\nmetadata=disk=ssd\nagent_ttl=%v\nlisten=0.0.0.0:49153\ntoken_file=/etc/fleet/token\n", h.Addr(), agentTTL)},
					"/etc/fleet/token":      {Content: "secret\n", Mode: 0o600},
					"/root/hello.service":   {Content: hello},
				},
			})
			run(t, machines[i], "systemctl add-wants lab.target etcd fleet && systemctl start etcd fleet")
		})
	}
	booting.Wait()
	if t.Failed() {
		t.FailNow()
	}
	return network, hosts, machines
}

func TestFleetdRunsTheUnitsOfACluster(t *testing.T) {
	t.Parallel()
	m := bootFleet(t)
	pid := func() string { return strings.TrimSpace(run(t, m, "systemctl show -P MainPID hello.service")) }

	start := time.Now()
	run(t, m, "cd /root && fleetctl start hello.service")
	t.Logf("fleetctl start took %v", time.Since(start))
	awaitOutput(t, m, "fleetctl list-units --no-legend --fields=unit,load,active,sub", "hello.service\tloaded\tactive\trunning")
	awaitOutput(t, m, "fleetctl list-machines --no-legend --fields=metadata", "disk=ssd")
	awaitOutput(t, m, "fleetctl journal hello.service | grep -c ': hello$'", "1")
	before := pid()

	run(t, m, "sed -i s/ssd/hdd/ /etc/fleet/fleet.conf && systemctl reload fleet")
	awaitOutput(t, m, "fleetctl list-machines --no-legend --fields=metadata", "disk=hdd")
	awaitOutput(t, m, "fleetctl list-units --no-legend", "") // no machine with an SSD is left
	run(t, m, "sed -i s/hdd/ssd/ /etc/fleet/fleet.conf && systemctl reload fleet")
	awaitOutput(t, m, "fleetctl list-units --no-legend --fields=active", "active")
	if pid() == before {
		t.Error("the unit was not restarted after its machine had lost the label")
	}

	before = pid()
	for _, command := range []string{"systemctl restart fleet", "systemctl kill --signal=KILL --kill-who=main fleet; systemctl start fleet", "systemctl reload fleet"} {
		run(t, m, command)
		awaitOutput(t, m, "fleetctl list-units --no-legend --fields=active", "active")
		if after := pid(); after != before {
			t.Errorf("after %s the unit has the process %s, before %s", command, after, before)
		}
	}

	// A mistake in the file does not stop fleetd.
	run(t, m, "echo oops >>/etc/fleet/fleet.conf && systemctl reload fleet")
	awaitOutput(t, m, "journalctl -u fleet -o cat | grep -c 'failed to reload configuration'", "1")
	run(t, m, "systemctl kill --signal=USR1 --kill-who=main fleet")
	awaitOutput(t, m, `journalctl -u fleet -o cat | grep -c '^{"Agent":{"Cache":{"TargetStates":{"hello.service":"launched"}}}'`, "1")

	awaitOutput(t, m, "curl -s --unix-socket /run/fleet.sock http://fleet/metrics | grep ^schedule_engine_is_leader", "schedule_engine_is_leader 1")

	// On request, the units stop with fleetd, as in fleet 1.0.
	run(t, m, "sed -i s/oops/stop_units_on_exit=true/ /etc/fleet/fleet.conf && systemctl restart fleet && systemctl stop fleet")
	want(t, m, [2]string{"systemctl is-active hello.service", "inactive"})
	run(t, m, "systemctl reset-failed && systemctl start fleet")
	awaitOutput(t, m, "systemctl is-active hello.service", "active")

	run(t, m, "fleetctl destroy hello.service")
	awaitOutput(t, m, "systemctl is-active hello.service; ls /run/fleet/units", "inactive")
}

func TestUnitsMoveAwayFromALostMachine(t *testing.T) {
	t.Parallel()
	_, _, machines := bootCluster(t, "")
	for _, m := range machines {
		awaitOutput(t, m, "fleetctl list-machines --no-legend | wc -l", "3")
	}
	first := machines[0]
	var starts, destroys []time.Duration
	for i := range 9 {
		name := fmt.Sprintf("hello%d.service", i)
		start := time.Now()
		run(t, first, "cd /root && cp hello.service "+name+" && fleetctl start "+name)
		starts = append(starts, time.Since(start))
		want(t, first, [2]string{"fleetctl list-units --no-legend --fields=unit,active | grep " + name, name + "\tactive"})
		start = time.Now()
		run(t, first, "fleetctl destroy "+name)
		destroys = append(destroys, time.Since(start))
		for _, m := range machines {
			want(t, m, [2]string{"systemctl is-active " + name, "inactive"})
		}
		run(t, first, "cd /root && fleetctl start "+name)
	}
	slices.Sort(starts)
	slices.Sort(destroys)
	t.Logf("until a unit is active: median %v, longest %v", starts[4], starts[8])
	t.Logf("until a destroyed unit has stopped: median %v, longest %v", destroys[4], destroys[8])
	awaitActive(t, first, "3 3 3")

	// The API of another machine returns its journal, but only to clients with the token.
	for i := range 9 {
		awaitOutput(t, first, fmt.Sprintf("fleetctl journal hello%d.service | grep -c -m1 ': hello$'", i), "1")
	}
	want(t, first, [][2]string{
		{"fleetctl --endpoint=http://127.0.0.1:49153 list-machines 2>&1 | head -1", "Error retrieving list of active machines from fleet API (googleapi: Error 401: missing or wrong token)"},
		{"fleetctl --endpoint=http://127.0.0.1:49153 --token-file=/etc/fleet/token list-machines --no-legend | wc -l", "3"},
	}...)

	lost := time.Now()
	machines[2].Close()
	awaitOutput(t, first, "fleetctl list-machines --no-legend | wc -l", "2")
	expired := time.Since(lost)
	awaitActive(t, first, "4 5")
	t.Logf("a machine was lost: its registration expired after %v, its units were active again after %v", expired, time.Since(lost))
}

// processes returns the main process of each of three units, as the machines see them.
func processes(t *testing.T, machines []*machinelab.Machine) string {
	t.Helper()
	var all []string
	for _, m := range machines {
		all = append(all, strings.TrimSpace(run(t, m, "systemctl show -P MainPID hello0.service hello1.service hello2.service | xargs")))
	}
	return strings.Join(all, " | ")
}

// startThree starts three units and waits until each runs on a machine of its own.
func startThree(t *testing.T, machines []*machinelab.Machine) {
	t.Helper()
	awaitOutput(t, machines[0], "fleetctl list-machines --no-legend | wc -l", "3")
	for i := range 3 {
		name := fmt.Sprintf("hello%d.service", i)
		run(t, machines[0], "cd /root && cp hello.service "+name+" && fleetctl start "+name)
	}
	awaitActive(t, machines[0], "1 1 1")
}

func TestUnitsKeepRunningWithoutEtcd(t *testing.T) {
	t.Parallel()
	_, _, machines := bootCluster(t, "")
	startThree(t, machines)
	before := processes(t, machines)
	run(t, machines[0], "systemctl stop etcd")
	run(t, machines[1], "systemctl stop etcd") // the third member has no quorum
	time.Sleep(time.Minute)
	run(t, machines[0], "systemctl start --no-block etcd")
	run(t, machines[1], "systemctl start --no-block etcd")
	awaitOutput(t, machines[0], "fleetctl list-machines --no-legend 2>/dev/null | wc -l", "3")
	time.Sleep(agentTTL + 5*time.Second) // time for an engine that draws the wrong conclusion
	awaitActive(t, machines[0], "1 1 1")
	if after := processes(t, machines); after != before {
		t.Errorf("processes of the units before: %s, after: %s", before, after)
	}
}

func TestAUnitRunsOnceAfterItsMachineWasCutOff(t *testing.T) {
	t.Parallel()
	network, hosts, machines := bootCluster(t, "")
	startThree(t, machines)
	for _, h := range hosts[:2] {
		network.SetBoth(h, hosts[2], netlab.Link{Cut: true})
	}
	awaitOutput(t, machines[0], "fleetctl list-machines --no-legend | wc -l", "2")
	awaitActive(t, machines[0], "1 2")
	if got := strings.TrimSpace(run(t, machines[2], "systemctl is-active hello0 hello1 hello2 | grep -c '^active$'; true")); got != "1" {
		t.Errorf("the machine that is cut off runs %s units, want 1", got)
	}
	network.Heal()
	awaitOutput(t, machines[0], "fleetctl list-machines --no-legend | wc -l", "3")
	awaitOutput(t, machines[2], "systemctl is-active hello0 hello1 hello2 | grep -c '^active$'", "0")
	awaitActive(t, machines[0], "1 2")
}

// awaitActive waits until all units are active and spread like this: "1 2" means that one machine runs
// one unit and another machine runs two. Before a lost machine's units have moved, the cluster still
// lists them there as active.
func awaitActive(t *testing.T, m *machinelab.Machine, spread string) {
	t.Helper()
	awaitOutput(t, m, `fleetctl list-units --no-legend --fields=active,machine | sort | uniq -c | awk '{print $1 ($2 == "active" ? "" : $2)}' | sort -n | xargs`, spread)
}

// webServer is a program that listens on a port and returns a version.
const webServer = `#!/usr/bin/perl
use IO::Socket::INET;
my ($port, $version) = @ARGV;
die "no license\n" if $version eq "broken";
my $server = IO::Socket::INET->new(LocalPort => $port, Listen => 100, ReuseAddr => 1) or die "listen: $!";
while (my $client = $server->accept) {
	while (<$client>) { last if /^\r?$/ }
	print $client "HTTP/1.0 200 OK\r\n\r\n$version";
}
`

// web is a template with three instances, whose ports are 8081, 8082 and 8083.
const web = `[Service]
ExecStart=/usr/bin/web-server 808%i VERSION
[X-Fleet]
Conflicts=web@*.service
HealthCheck=http://127.0.0.1:808%i/
HealthGrace=3s
`

func TestAnUpgradeIsRolledOutMachineByMachine(t *testing.T) {
	t.Parallel()
	_, _, machines := bootCluster(t, "")
	m := machines[0]
	awaitOutput(t, m, "fleetctl list-machines --no-legend | wc -l", "3")
	for _, m := range machines {
		run(t, m, "cat > /usr/bin/web-server <<'EOF'\n"+webServer+"EOF\nchmod 755 /usr/bin/web-server")
	}
	upgrade := func(version string) string {
		run(t, m, "cat > /root/web@.service <<'EOF'\n"+strings.Replace(web, "VERSION", version, 1)+"EOF")
		return run(t, m, "cd /root && fleetctl start --replace web@1 web@2 web@3 2>&1; echo exit status $?")
	}
	t.Log(upgrade("one"))
	const healthy = "fleetctl list-units --no-legend --fields=health | uniq -c | xargs"
	awaitOutput(t, m, healthy, "3 healthy")

	// At most one server does not respond at any time.
	requests := make(chan string, 1)
	var addresses []string
	for i := range 3 {
		ip := strings.TrimSpace(run(t, m, fmt.Sprintf("fleetctl list-units --no-legend --fields=unit,machine | sed -n 's,^web@%d.*/,,p'", i+1)))
		addresses = append(addresses, fmt.Sprintf("http://%s:808%d/", ip, i+1))
	}
	go func() {
		out, _ := m.Run(t.Context(), "", "sh", "-c", "while [ ! -e /root/stop ]; do"+
			" (for url in "+strings.Join(addresses, " ")+"; do { curl -s -m 30 $url >/dev/null && echo ok; } & done; wait) | grep -c ok;"+
			" done | sort | uniq -c | xargs")
		requests <- strings.TrimSpace(out)
	}()
	start := time.Now()
	out := upgrade("two")
	t.Logf("rollout of three units took %v:\n%s", time.Since(start).Round(time.Millisecond), out)
	run(t, m, "touch /root/stop")
	counts := <-requests
	t.Logf("number of rounds, and of servers that responded in them: %s", counts)
	for i, word := range strings.Fields(counts) {
		if i%2 == 1 && word != "2" && word != "3" {
			t.Errorf("only %s of 3 servers responded", word)
		}
	}
	want(t, m, [2]string{"curl -s " + strings.Join(addresses, " "), "twotwotwo"})

	out = upgrade("broken")
	t.Logf("rollout of a file that fails:\n%s", out)
	for _, line := range []string{
		"rollout of web@3.service failed: not replaced", "  no license",
		"Error waiting for rollouts: rollout of web@1.service failed: unit has failed (exit-code) on ", "exit status 1",
	} {
		if !strings.Contains(out, line) {
			t.Errorf("output of the failed rollout lacks %q", line)
		}
	}
	awaitOutput(t, m, healthy, "3 healthy")
	want(t, m, [2]string{"curl -s " + strings.Join(addresses, " "), "twotwotwo"})
}

// runLimited runs a command with a shell, and kills it after the time enough. A context would end only
// nsenter, and Run would still wait for the output of the command.
func runLimited(t *testing.T, m *machinelab.Machine, shell, command string) (string, error) {
	return runWithin(t, enough, m, shell, command)
}

func runWithin(t *testing.T, limit time.Duration, m *machinelab.Machine, shell, command string) (string, error) {
	return m.Run(t.Context(), "", "timeout", "--signal=KILL", fmt.Sprint(limit.Seconds()), shell, "-c", command)
}

// pause waits between two attempts of a command. The pauses grow, because each attempt starts several
// processes. They stay short with the flag -measure, which needs exact times.
func pause(start time.Time) {
	d := 100 * time.Millisecond
	if *measure == 0 {
		d = min(d+time.Since(start)/4, time.Second)
	}
	time.Sleep(d)
}

// awaitOutput runs a shell command again and again until it prints the expected output.
func awaitOutput(t *testing.T, m *machinelab.Machine, command, want string) {
	t.Helper()
	got := ""
	for start := time.Now(); time.Since(start) < enough; pause(start) {
		out, err := runLimited(t, m, "sh", command+"; true") // fails while the machine reboots
		if got = strings.TrimSpace(out); err == nil && got == want {
			return
		}
	}
	t.Fatalf("%s: got %q, want %q\n%s", command, got, want, run(t, m, "journalctl -n 30 --no-pager"))
}

// write writes a file in a machine.
func write(t *testing.T, m *machinelab.Machine, path, content string) {
	t.Helper()
	_, err := m.Run(t.Context(), content, "install", "-D", "--mode=644", "/dev/stdin", path)
	ok(t, err)
}

// transcript runs the lines that begin with "$ " in /root of a machine. The lines after each command
// are regular expressions that its output must match, except comments with "#". A command after
// "$ eventually " must change nothing, and is repeated until it succeeds and its output matches.
func transcript(t *testing.T, m *machinelab.Machine, text string) {
	t.Helper()
	for _, step := range strings.Split(text, "\n$ ")[1:] {
		lines := strings.Split(strings.TrimSpace(step), "\n")
		command, repeat := strings.CutPrefix(lines[0], "eventually ")
		var out string
		var err error
		var missing []string
		for start := time.Now(); ; pause(start) {
			out, err = runLimited(t, m, "bash", "exec 2>&1; cd /root; "+command)
			missing = slices.DeleteFunc(slices.Clone(lines[1:]), func(pattern string) bool {
				return strings.HasPrefix(pattern, "#") || regexp.MustCompile("(?m)"+pattern).MatchString(out)
			})
			if !repeat || err == nil && len(missing) == 0 || time.Since(start) > enough {
				break
			}
		}
		if err != nil {
			t.Fatalf("%v\n%s\n%s", err, out, run(t, m, "journalctl -n 30"))
		}
		for _, pattern := range missing {
			t.Errorf("$ %s\n%swant a match of %s", lines[0], out, pattern)
		}
	}
}

func TestEveryCommandOfFleetctlWorks(t *testing.T) {
	t.Parallel()
	_, _, machines := bootCluster(t, "")
	m := machines[0]
	awaitOutput(t, m, "fleetctl list-machines --no-legend | wc -l", "3")
	key := run(t, m, "rm -rf /root/.ssh && ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519 && cat /root/.ssh/id_ed25519.pub")
	for _, m := range machines {
		write(t, m, "/root/.ssh/authorized_keys", key)
		run(t, m, "systemctl start ssh")
	}
	write(t, m, "/root/app/hello@.service", hello+"HealthGrace=1s\nCPU=300m\n")
	transcript(t, m, `
$ fleetctl version && fleetctl help start
^fleetctl version 1.0.0$
^Usage: fleetctl start
$ fleetctl submit hello && fleetctl list-unit-files
^hello.service\s+\w{7}\s+inactive\s+inactive\s+-$
$ fleetctl cat hello
^MachineMetadata=disk=ssd$
$ fleetctl load hello
^Unit hello.service loaded on
$ fleetctl start hello && fleetctl restart hello && fleetctl status hello
Active: active \(running\)
$ fleetctl explain hello
3 machines considered, 3 may run it
$ fleetctl --strict-host-key-checking=false --ssh-username=root ssh hello systemctl is-active hello
^active$
$ fleetctl --strict-host-key-checking=false --ssh-username=root --tunnel=10.77.0.2 list-units --output=json
"hello.service"
$ fleetctl stop hello && fleetctl unload hello && fleetctl destroy hello
^Unit hello.service loaded on
^Unit hello.service inactive$
^Destroyed hello.service$
$ fleetctl cordon $(cat /etc/machine-id) && fleetctl start app/hello@{1..3} && ! fleetctl list-units | grep 10.77.0.1
$ fleetctl uncordon $(cat /etc/machine-id) && fleetctl rebalance
to .*/10.77.0.1$
$ fleetctl drain $(cat /etc/machine-id)
drained$
$ sed -i s/hello/bye/ app/hello@.service && fleetctl start --replace app/hello@{1..3} && fleetctl rollout status
^hello@3.service
$ eventually fleetctl journal 'hello@*' | grep -c ': bye$'
^3$
$ fleetctl rollout undo 'hello@*' && fleetctl cat hello@2
echo hello
$ mv hello.service app && fleetctl apply app && rm app/hello@.service && fleetctl apply --prune app && fleetctl list-unit-files --no-legend --fields=unit,state | xargs
^hello.service launched$
`)
}

func TestUnitsKeepRunningWhileFleetdIsUpgraded(t *testing.T) {
	t.Parallel()
	_, _, machines := bootCluster(t, "")
	startThree(t, machines)
	before := processes(t, machines)
	run(t, machines[0], `cd /root && cp hello.service load@.service && systemd-run --unit=client --same-dir sh -c `+
		`'for i in $(seq 12); do until fleetctl start load@$$i; do sleep 0.2; done; sleep 0.3; done'`)
	for _, m := range machines {
		run(t, m, "cp /usr/bin/fleetd /usr/bin/fleetd.new && mv /usr/bin/fleetd.new /usr/bin/fleetd && systemctl restart fleet")
	}
	awaitActive(t, machines[0], "5 5 5")
	if after := processes(t, machines); after != before {
		t.Errorf("processes of the units before: %s, after: %s", before, after)
	}
	awaitOutput(t, machines[0], "fleetctl journal 'load@*' | grep -c ': hello$'", "12") // each has started once
}
