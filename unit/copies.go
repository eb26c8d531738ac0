package unit

import (
	"time"
)

// maxCopies is the largest value of Copies=.
const maxCopies = 9

func (r *optionReader) copies(o *Options) {
	o.Copies = r.number("Copies", 0, maxCopies)
	for _, v := range r.newValues("Copies") {
		o.NoCopies = o.Copies == 0
		switch p := ProfileOf(string(r.name), r.file); {
		case o.NoCopies:
		case o.Global:
			r.fail(v, "cannot be used with Global")
		case p.Unpinned:
			r.fail(v, "cannot be used with Pin=no")
		case p.Volumes == nil && len(plumbing{}.PossibleData(string(r.name), r.file)) > 0:
			r.fail(v, "needs Pin=first in a plain service")
		}
	}
}

func (r *optionReader) failover(o *Options) {
	o.Failover = r.duration("Failover")
	for _, v := range r.newValues("Failover") {
		switch {
		case o.Failover < MinLease || o.Failover > 7*24*time.Hour:
			r.fail(v, "%q is not a time from 20s to 7d", v.text)
		case o.Copies < 2:
			r.fail(v, "needs Copies=2 or more in the same file")
		case r.escapesKill() != "":
			r.warn(v.key, v.line, "Failover cannot kill all processes of this unit, so a slow stop may overlap with the next run: "+r.escapesKill())
		}
	}
}
