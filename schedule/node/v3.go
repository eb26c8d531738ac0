//go:build linux

package node

import (
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/schedule/record"
)

// judgeV3 returns the alarms of the v3 key space, or a warning if it is nearly full. It believes the member that
// has applied the most.
func (s Status) judgeV3() []record.Finding {
	var latest Report
	for _, m := range s.Machines {
		if m.V3 != nil && m.Applied > latest.Applied {
			latest = m.Report
		}
	}
	v3 := latest.V3
	if v3 == nil {
		return nil
	}
	const free, disarm = "Delete v3 keys, and run the etcdctl of etcd: compaction --physical %d", "alarm disarm"
	usage := fmt.Sprintf("%d of %d MiB", v3.Bytes>>20, v3.QuotaBytes>>20)
	switch {
	case slices.ContainsFunc(v3.Alarms, func(a mvcc.Alarm) bool { return a.Type == mvcc.AlarmCorrupt }):
		return []record.Finding{{
			Code:    code.V3Corrupt,
			Text:    "the v3 API refuses all writes: someone has raised the alarm CORRUPT",
			Advice:  "To clear it, run the etcdctl of etcd: " + disarm,
			Problem: true,
		}}
	case len(v3.Alarms) > 0:
		return []record.Finding{{
			Code:    code.V3Full,
			Text:    "the v3 API refuses puts: it has the alarm NOSPACE, and uses " + usage,
			Advice:  fmt.Sprintf(free+", and then "+disarm, v3.Revision),
			Problem: true,
		}}
	case v3.QuotaBytes > 0 && v3.Bytes > v3.QuotaBytes/5*4:
		return []record.Finding{{
			Code:   code.V3Filling,
			Text:   "the v3 API is nearly full: its keys and its history use " + usage,
			Advice: fmt.Sprintf(free, v3.Revision),
		}}
	}
	return nil
}
