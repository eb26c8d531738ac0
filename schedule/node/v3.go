//go:build linux

package node

import (
	"fmt"

	"github.com/strakeproject/strake/kv/mvcc"
)

// judgeV3 returns the alarms of the v3 key space, or a warning if it is nearly full. It believes the member that
// has applied the most.
func (s Status) judgeV3() (problems, warnings []Problem) {
	var latest Report
	for _, m := range s.Machines {
		if m.V3 != nil && m.Applied > latest.Applied {
			latest = m.Report
		}
	}
	v3 := latest.V3
	if v3 == nil {
		return nil, nil
	}
	const free, disarm = "Delete v3 keys, and run the etcdctl of etcd: compaction --physical %d", "alarm disarm"
	usage := fmt.Sprintf("%d of %d MiB", v3.Bytes>>20, v3.QuotaBytes>>20)
	for _, a := range v3.Alarms {
		if a.Type == mvcc.AlarmCorrupt {
			return []Problem{{"the v3 API refuses all writes: someone has raised the alarm CORRUPT", "To clear it, run the etcdctl of etcd: " + disarm}}, nil
		}
		problems = []Problem{{"the v3 API refuses puts: it has the alarm NOSPACE, and uses " + usage, fmt.Sprintf(free+", and then "+disarm, v3.Revision)}}
	}
	if problems == nil && v3.QuotaBytes > 0 && v3.Bytes > v3.QuotaBytes/5*4 {
		warnings = []Problem{{"the v3 API is nearly full: its keys and its history use " + usage, fmt.Sprintf(free, v3.Revision)}}
	}
	return problems, warnings
}
