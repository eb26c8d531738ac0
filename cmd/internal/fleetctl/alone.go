package fleetctl

import (
	"context"

	"github.com/strakeproject/strake/schedule/api"
)

const noQuorum = `The cluster has no quorum, or this machine cannot reach it. Units without AtMostOnce= keep running.
Start the machines that are down. For their names and other ways out, run "strake status" or "etcdctl cluster-health".`

// printLocal prints the journals that the server can read without a quorum.
func (c *journalCmd) printLocal(ctx context.Context, a *app) (failure error) {
	a.note("%s\nShowing only the journal of this machine.", noQuorum)
	var logs []api.UnitLog
	for _, name := range unitNames(c.Units) {
		logs = append(logs, api.UnitLog{Unit: name, MachineID: api.ThisMachine})
	}
	for l, err := range api.MergeJournals(ctx, a.api, logs, c.options) {
		if l.Log.MachineID = "local"; err != nil {
			failure = a.fail("Error reading journal of %s: %v", l.Log.Unit, err)
		} else {
			a.say("%s", c.format(l, "local"))
		}
	}
	return failure
}
