package fleetctl

import (
	"context"

	"github.com/strakeproject/strake/schedule/api"
)

// outageHint follows status 503. A server also sends that status until it has registered its machine, so the
// client does not know the cause.
const outageHint = `The server cannot use the store, or has not registered its machine yet. Units without AtMostOnce= keep running.
Run "strake status" or "etcdctl cluster-health". If the store has no quorum, start the machines that are down.
If the store is healthy, the journal of fleetd or strake on the server has the cause.`

// printLocal prints the journals that the server can read without a quorum.
func (c *journalCmd) printLocal(ctx context.Context, a *app, cause error) (failure error) {
	if cause != nil {
		a.note("Error: %v", cause)
	}
	a.note("%s\nShowing only the journal of this machine.", outageHint)
	var logs []api.UnitLog
	for _, name := range unitNames(c.Units) {
		logs = append(logs, api.UnitLog{Unit: name, MachineID: api.ThisMachine})
	}
	for l, err := range api.LastLines(api.MergeJournals(ctx, a.api, logs, c.options), c.Lines, logs) {
		if l.Log.MachineID = "local"; err != nil {
			failure = a.fail("Error reading journal of %s: %v", l.Log.Unit, err)
		} else {
			a.say("%s", c.format(l, "local"))
		}
	}
	return failure
}
