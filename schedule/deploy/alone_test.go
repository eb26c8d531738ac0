package deploy_test

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/record"
)

const secretKey = "a key with enough characters"

// enableDisks restarts the daemons with files of their own.
func (w *world) enableDisks() {
	w.disk = w.TempDir()
	w.configure = func(cfg *agent.Config) {
		id := cfg.Machine.ID
		cfg.Host.StateFile, cfg.SecretsDir, cfg.Host.JobsDir = filepath.Join(w.disk, id), w.runDir(id)+"/secrets", w.runDir(id)+"/jobs"
	}
	w.enableHealing()
}

// runDir is new with each boot.
func (w *world) runDir(id string) string {
	return fmt.Sprint(w.disk, "/", id, "-", w.machines[id].booted.UnixNano())
}

// activeOn also sees a machine that is cut off.
func (w *world) activeOn(id string) (names []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, u := range w.machines[id].units {
		if u.IsActive() {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func (w *world) bootAlone(id string) {
	w.powerOff(id)
	w.setCut(id, true)
	w.powerOn(id)
	time.Sleep(time.Minute)
}

func onM1(name, more string) string {
	return "-- " + name + ".service --\n[Service]\nExecStart=/" + name + "\n[X-Fleet]\nPrefer=hostname=m1\n" + more + "\n"
}

func TestAMachineAloneRunsWhatNoOtherCanTake(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableDisks()
		secret := []byte("open sesame!")
		w.ok(w.reg.SetSecret(w.Context(), "password", secret))
		w.deploy(onM1("free", "") + onM1("all", "Global=true") + onM1("id", "MachineID=m1\nSecrets=password") + onM1("pin", "Pin=first") +
			onM1("peer", "MachineOf=id.service") + onM1("app", "[Unit]\nRequires=db.service") +
			"-- db.container --\n[Container]\nImage=db\nVolume=db:/data\n[X-Fleet]\nPrefer=hostname=m1\n")
		all := `\[all.service app.service db.container free.service id.service peer.service pin.service\]`
		w.want(w.activeOn("m1"), all)
		before, err := os.Stat(w.disk + "/m1")
		w.ok(err)

		starts := w.countStarts()
		w.powerOn("m1")
		time.Sleep(time.Minute)
		if now, _ := os.Stat(w.disk + "/m1"); !now.ModTime().Equal(before.ModTime()) || starts != w.countStarts() {
			t.Errorf("a restart of the daemon has written the file, or started units: %s", w.countStarts())
		}
		if text, _ := os.ReadFile(w.disk + "/m1"); bytes.Contains(text, secret) || bytes.Contains(text, base64.StdEncoding.AppendEncode(nil, secret)) {
			t.Error("the file has the secret in plain text")
		}

		w.setCut("m1", true)
		w.powerOn("m1")
		time.Sleep(time.Minute)
		w.want(w.activeOn("m1"), all)

		w.bootAlone("m1")
		w.want(w.activeOn("m1"), `\[all.service app.service db.container id.service peer.service pin.service\]`)
		got, _ := os.ReadFile(w.runDir("m1") + "/secrets/password")
		w.want(string(got), string(secret))

		starts = w.countStarts()
		w.ok(w.client.DestroyUnit(w.Context(), "pin.service"))
		w.setCut("m1", false)
		time.Sleep(time.Minute)
		w.want(w.activeOn("m1"), `\[all.service app.service db.container id.service peer.service\]`)
		if got := w.countStarts(); got != starts {
			t.Errorf("starts after the return of the quorum: got %s, want %s", got, starts)
		}
	})
}

func TestABootWithAQuorumIgnoresTheSavedUnits(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableDisks()
		w.deploy(onM1("id", "MachineID=m1"))
		w.powerOff("m1")
		w.ok(w.client.DestroyUnit(w.Context(), "id.service"))
		w.powerOn("m1")
		time.Sleep(time.Minute)
		w.bootAlone("m1")
		w.want(w.countStarts(), `map\[id.service:1\]`)
	})
}

func TestAConfirmedStopHoldsInABootAlone(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableDisks()
		w.deploy(onM1("pin", "Pin=first"))
		for _, id := range []string{"m1", "m2", "m3"} {
			w.startDaemon(id, false)
		}
		w.ok(w.reg.AddMove(w.Context(), record.Move{Units: []string{"pin.service"}, Cause: record.MoveDrain, From: "m1", To: "m2", Phase: record.MoveStopping}))
		time.Sleep(5 * time.Second)
		moves, err := w.reg.Moves(w.Context())
		w.ok(err)
		w.want(moves[0].Done, "true")
		w.bootAlone("m1")
		w.want(w.activeOn("m1"), `\[\]`)
	})
}

func TestAPowerOffHandsOverAfterTheStop(t *testing.T) {
	simulate(t, func(w *world) { // noteStart fails if the unit runs twice
		w.enableDisks()
		w.deploy(onM1("web", "[X-Model]\nStopTime=30s") + onM1("id", "MachineID=m1"))
		begin := time.Now()
		w.ok(w.machines["m1"].agent.PreparePowerOff(w.Context()))
		w.want(time.Since(begin).Round(time.Second), "3[0-3]s")
		w.want(w.where("web.service"), "m[23]")
		w.bootAlone("m1")
		w.want(w.activeOn("m1"), `\[id.service\]`)
	})
}
