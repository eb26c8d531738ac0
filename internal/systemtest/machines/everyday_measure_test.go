//go:build linux && soak

package machines_test

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/internal/lab/netlab"
	"github.com/strakeproject/strake/internal/testing/certtest"
)

// TestMeasureEverydayCommands times the commands, routes and pages of Strake and of its last release, each on three
// machines, beside peers on two more. Each scene has a small input, and ten times as much. The flag -measure is the
// length of a round of requests, and six times that is a round of rest. The test needs docker-compose, caddy and wrk in PATH.
//
//	STRAKE_LAB=on go test ./internal/systemtest/machines -tags soak -v -timeout 2h -run MeasureEveryday -measure 5s
//
// With "-run MeasureEveryday/^logs/10", it measures only that scene and size.
func TestMeasureEverydayCommands(t *testing.T) {
	if *measure == 0 {
		t.Skip("needs the flag -measure")
	}
	b := bootBench(t)
	defer b.print(t)
	for _, s := range everydayScenes() {
		b.play(t, s.name, s.input, func(t *testing.T, in input) {
			for _, r := range s.rows {
				b.timeRow(t, in, r)
			}
		})
	}
	b.play(t, "site", "4 KB", b.timeSite)
	b.play(t, "idle", "10 applications with Failover=", b.timeRest)
}

// A bench has the teams that take turns. The peers come first, and the present version second.
type bench struct {
	teams      []*team
	network    *netlab.Network
	client     *machinelab.Machine
	clientHost *netlab.Host
	results    []*result
}

// A team is the machines of one contender. The first one runs the commands.
type team struct {
	*site
	name string
	kind string // "peer" or "strake", as in the names of the shell functions
}

// input is one size of a scene.
type input struct {
	project, text string
	size          int
}

// result is one line of the table. It has the samples of each team.
type result struct {
	name, peerName string
	input          input
	unit           string
	values, cpu    [][]float64
}

func bootBench(t *testing.T) *bench {
	const peers, cluster = 2, 3
	cert, key := certtest.New(t).Issue(t, "shop", shopName)
	shared := t.TempDir()
	count, useRelease := peers+cluster, func(*machinelab.Config) {}
	if *comparedRelease != "" {
		count, useRelease = count+cluster, withRelease(t, *comparedRelease)
	}
	booted := 0
	all := newSite(t, count, func(c *machinelab.Config) {
		withImages(t)(c)
		withLoopDevices(c)
		c.Devices = map[string]string{"/mnt/backup": shared}
		c.Files["/etc/systemd/journald.conf.d/all.conf"] = machinelab.File{Content: "[Journal]\nRateLimitBurst=0\n"}
		for name, path := range map[string]string{"/root/cert.pem": cert, "/root/key.pem": key} {
			text, err := os.ReadFile(path)
			ok(t, err)
			c.Files[name] = machinelab.File{Content: string(text)}
		}
		switch booted++; {
		case booted <= peers:
			withPeers(t)(c)
		case booted > peers+cluster:
			useRelease(c)
		}
	})
	b := &bench{network: all.network}
	add := func(name, kind string, from, to int) {
		s := &site{T: t, network: all.network, machines: all.machines[from:to], hosts: all.hosts[from:to]}
		s.unpack("everyday.txtar")
		if kind == "strake" {
			s.form()
		}
		b.teams = append(b.teams, &team{s, name, kind})
		b.teams[len(b.teams)-1].call(t, input{}, "prepare_"+kind)
	}
	add("peer", "peer", 0, peers)
	add("Strake", "strake", peers, peers+cluster)
	if *comparedRelease != "" {
		add(*comparedRelease, "strake", peers+cluster, count)
	}
	for i := range peers {
		proxy := &team{site: &site{T: t, machines: all.machines[i : i+1]}}
		proxy.unpack("everyday.txtar")
		proxy.call(t, input{}, "caddy_for "+all.hosts[0].Addr().String())
	}

	var err error
	b.clientHost, err = all.network.AddHost("client")
	ok(t, err)
	b.client = boot(t, machinelab.Config{Name: "client", Host: b.clientHost}) // it has the programs of the host
	return b
}

func (who *team) try(t *testing.T, in input, script string) (string, error) {
	return runWithin(t, 10*time.Minute, who.machines[0], "bash", fmt.Sprintf("cd /root; . ./scenes.sh; N=%d P=%s; %s", in.size, in.project, script))
}

func (who *team) call(t *testing.T, in input, script string) {
	t.Helper()
	if out, err := who.try(t, in, script); err != nil {
		t.Fatalf("%s: %v\n%s", who.name, err, out)
	}
}

// cpuSeconds returns the time that all processes of the machines have used. It lacks those of a call.
func (who *team) cpuSeconds() (sum float64) {
	for _, m := range who.machines {
		sum += machineSeconds(who.T, m)
	}
	return sum
}

// play sets up each size of a scene, and measures it.
func (b *bench) play(t *testing.T, name, text string, measure func(*testing.T, input)) {
	t.Run(name, func(t *testing.T) {
		for _, in := range []input{{text: "a tenth", size: 1}, {text: text, size: 10}} {
			if name == "site" && in.size == 1 {
				continue
			}
			in.project = fmt.Sprint(strings.ReplaceAll(name, "_", ""), in.size, "x")
			t.Run(fmt.Sprint(in.size), func(t *testing.T) {
				for _, who := range b.teams {
					defer who.call(t, in, "end_"+who.kind+"; true")
					who.call(t, in, fmt.Sprintf("%[1]s_files && %[1]s_%[2]s", name, who.kind))
				}
				time.Sleep(settleTime)
				measure(t, in)
			})
		}
	})
}

// sample lets the teams take turns three times. A function that returns a value below zero has no result.
func (b *bench) sample(t *testing.T, r *result, take func(who *team, run int) (value, cpu float64)) {
	r.values, r.cpu = make([][]float64, len(b.teams)), make([][]float64, len(b.teams))
	for run := 1; run <= 3; run++ {
		for i, who := range b.teams {
			if value, cpu := take(who, run); value >= 0 {
				r.values[i] = append(r.values[i], value)
				r.cpu[i] = append(r.cpu[i], cpu)
			}
		}
	}
	t.Logf("%s: %.3g %s", r.name, r.values, r.unit)
	b.results = append(b.results, r)
}

// timeRow lets only the last release fail, which may lack the command.
func (b *bench) timeRow(t *testing.T, in input, r row) {
	b.sample(t, &result{name: r.name, peerName: r.peerName, input: in, unit: "s"}, func(who *team, run int) (wall, cpu float64) {
		before, command := cmp.Or(r.before, "true"), r.peer
		if who.kind == "strake" {
			before, command = before+" && "+cmp.Or(r.beforeStrake, "true"), r.strake
		}
		who.call(t, in, fmt.Sprintf("RUN=%d; %s", run, before))
		used := who.cpuSeconds()
		out, err := who.try(t, in, fmt.Sprintf("RUN=%d TIMEFORMAT='%%R %%U %%S'; set -o pipefail; { time { %s; } >/dev/null 2>&3; } 3>&2 2>&1", run, command))
		var user, system float64
		if _, errTimes := fmt.Sscan(out, &wall, &user, &system); err != nil || errTimes != nil {
			if who.name != *comparedRelease {
				t.Errorf("%s, %s: %v", who.name, r.name, cmp.Or(err, errTimes))
			}
			return -1, 0
		}
		return wall, who.cpuSeconds() - used + user + system
	})
}

// timeSite asks the first and the second machine of each team for a site on the first one.
func (b *bench) timeSite(t *testing.T, in input) {
	load := func(who *team, machine, connections int) (requests float64) {
		write(t, b.client, "/etc/hosts", who.hosts[machine].Addr().String()+" "+shopName+"\n")
		out := run(t, b.client, fmt.Sprintf("wrk -t 1 -c %d -d %.0fs https://%s/", connections, measure.Seconds(), shopName))
		count := regexp.MustCompile(`(\d+) requests in`).FindStringSubmatch(out)
		if count == nil || strings.Contains(out, "Non-2xx") || strings.Contains(out, "Socket errors") {
			t.Fatalf("%s: got failed requests:\n%s", who.name, out)
		}
		return number(t, count[1])
	}
	for machine, name := range []string{"CPU of a local request", "CPU of a remote request"} {
		b.sample(t, &result{name: name, peerName: "Caddy", input: in, unit: "µs"}, func(who *team, _ int) (micros, cpu float64) {
			used := who.cpuSeconds()
			requests := load(who, machine, 32)
			return (who.cpuSeconds() - used) / requests * 1e6, 0
		})
	}
	b.sample(t, &result{name: "a request to a machine 20 ms away", peerName: "Caddy", input: in, unit: "ms"}, func(who *team, _ int) (millis, cpu float64) {
		b.network.SetBoth(who.hosts[0], who.hosts[1], netlab.Link{Delay: 10 * time.Millisecond})
		defer b.network.Heal()
		return measure.Seconds() * 1000 / load(who, 1, 1), 0
	})
}

// timeRest measures all teams at once. All containers of the peer are on one machine.
func (b *bench) timeRest(t *testing.T, in input) {
	shares := map[*team]float64{}
	b.sample(t, &result{name: "idle CPU of a machine", peerName: "Docker", input: in, unit: "% of a core"}, func(who *team, _ int) (share, cpu float64) {
		if who == b.teams[0] {
			for _, each := range b.teams {
				shares[each] = each.cpuSeconds()
			}
			rest := 6 * *measure
			time.Sleep(rest)
			for _, each := range b.teams {
				shares[each] = (each.cpuSeconds() - shares[each]) / rest.Seconds() / float64(len(each.machines)) * 100
			}
		}
		return shares[who], 0
	})
}

func medianOf(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(values))[len(values)/2]
}

// gap is the ratio of the present version to its peer.
func (r *result) gap() float64 { return medianOf(r.values[1]) / medianOf(r.values[0]) }

// print prints the medians, the worst gap first. The seconds of CPU stand in brackets.
func (b *bench) print(t *testing.T) {
	table := tabwriter.NewWriter(t.Output(), 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "gap\trow\tinput\tunit\t")
	for _, who := range b.teams {
		fmt.Fprint(table, "\t", who.name)
	}
	slices.SortStableFunc(b.results, func(x, y *result) int { return cmp.Compare(y.gap(), x.gap()) })
	for _, r := range b.results {
		fmt.Fprintf(table, "\n%.1f\t%s\t%s: %s\t%s\t%s", r.gap(), r.name, strings.TrimRight(r.input.project, "10x"), r.input.text, r.unit, r.peerName)
		for i, values := range r.values {
			switch {
			case values == nil:
				fmt.Fprint(table, "\t-")
			case r.unit == "s":
				fmt.Fprintf(table, "\t%.3f (%.2f)", medianOf(values), medianOf(r.cpu[i]))
			default:
				fmt.Fprintf(table, "\t%.3g", medianOf(values))
			}
		}
	}
	fmt.Fprintln(table)
	ok(t, table.Flush())
}
