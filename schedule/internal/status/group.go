package status

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/record"
)

// groupNotices returns the findings about copies, kept data and backups.
func groupNotices(l *layout.Layout, now time.Time) (all []record.Finding) {
	for _, g := range l.Groups {
		for _, k := range g.Kept {
			if k.Update == nil && k.ReplacedBy == "" { // the others end by themselves
				all = append(all, keptNotice(l, k))
			}
		}
		if len(g.Volumes) == 0 {
			continue
		}
		all = append(all, copyNotices(l, g)...)
		all = append(all, groupBackupNotices(l, g, now)...)
	}
	return slices.Concat(all, futureNotices(l, now), otherBackupNotices(l, now))
}

func keptNotice(l *layout.Layout, k record.KeptData) record.Finding {
	volume, host := cmp.Or(k.Volumes...), l.MachineName(k.Machine)
	n := record.Finding{
		Code:    code.DataKept,
		Subject: k.Name,
		Text:    fmt.Sprintf("%s keeps unused data as %s: %s, from %s", host, k.Name, strings.Join(k.Volumes, ", "), wording.Time(k.Time)),
		Advice: fmt.Sprintf("To look at it: fleetctl volume restore %s --kept %s --to DIR\n  To delete it: fleetctl volume forget --kept %[2]s",
			wording.ShellWord(volume), k.Name),
	}
	if k.IsCopy {
		n.Text += "; it is a copy that lacks all later writes, because the original is lost or out of reach"
	}
	if !k.LostAfter.IsZero() {
		n.Code = code.WritesLost
		n.Problem = true
		n.Text = fmt.Sprintf("volume %s has failed over at %s: it lacks what was written on %s after %s", volume, wording.Time(k.Time), host, wording.Time(k.LostAfter))
	}
	switch {
	case !l.IsUp(k.Machine):
		n.Advice = fmt.Sprintf("If %s returns with its disk, it keeps these writes. To give them up: fleetctl volume forget --kept %s", host, k.Name)
	case k.Snapshot == "":
		n.Advice = fmt.Sprintf("%s is up, but has not found these writes in its pool. To give them up: fleetctl volume forget --kept %s", host, k.Name)
	}
	if k.IsMissing {
		n.Advice = fmt.Sprintf("The pool of %s has lost this data. To give it up: fleetctl volume forget --kept %s", host, k.Name)
	}
	if n.Problem && len(k.Volumes) > 1 {
		n.Advice = "This covers all of these volumes: " + strings.Join(k.Volumes, ", ") + "\n  " + n.Advice
	}
	return n
}

// unreachableNotice returns the problem of a group whose source is lost. It begins with a fail-over that comes by itself.
func unreachableNotice(l *layout.Layout, g record.VolumeGroup) record.Finding {
	n := record.Finding{Code: code.VolumeUnreachable, Subject: g.Volumes[0].Name, Problem: true}
	cause := fmt.Sprintf("is out of reach on %s: %s", l.MachineName(g.Machine), cmp.Or(g.Fault, "the machine is down"))
	failover, obstacle := l.PlanGroupMove(g, record.MoveFailover, "")
	lastTry := l.LastFailure(failover)
	comesByItself := obstacle == nil && g.Failover > 0 && g.Holder(failover.To).IsCurrent()
	if !comesByItself || lastTry.Message != "" {
		n.Text = g.Subject() + " " + cause
		advice := recoveryAdvice(l, g, obstacle, lastTry)
		if g.Fault == agentparts.ErrPoolBroken.Error() && l.IsUp(g.Machine) {
			const first = "Wait until Strake has mounted the pool again, or reboot %s. Both lose nothing.\n  Only if its disk is dead: %s"
			advice = fmt.Sprintf(first, l.MachineName(g.Machine), recoveryAdvice(l, g, obstacle, record.Move{}))
		}
		n.Advice = cmp.Or(adviceDuringRecovery(l, n.Subject), advice)
		return n
	}
	when := fmt.Sprint("within ", g.Failover)
	if since, isKnown := l.DownSince[g.Machine]; isKnown {
		when = "at about " + wording.Time(since.Add(g.Failover))
	}
	n.Text = fmt.Sprintf("%s fails over to %s %s, because it %s", g.Subject(), l.MachineName(failover.To), when, cause)
	n.Advice = fmt.Sprintf("Its units then start from the copy from %s. To do that now: fleetctl volume failover %s",
		wording.Time(g.Holder(failover.To).Time), wording.ShellWord(n.Subject))
	return n
}

// adviceDuringRecovery returns the advice for a volume whose restore or fail-over is under way, or "".
func adviceDuringRecovery(l *layout.Layout, volume string) string {
	for _, u := range l.Sorted {
		if m := u.Move; m != nil && m.IsRecovery() && m.Takes(volume) {
			return fmt.Sprintf("Wait: its %s to %s is running", m.Cause, l.MachineName(m.To))
		}
	}
	return ""
}

// copyNotices returns the findings about the source and the holders of a group.
func copyNotices(l *layout.Layout, g record.VolumeGroup) (all []record.Finding) {
	volume := g.Volumes[0].Name
	source := l.MachineName(g.Machine)
	if l.CheckUp(g.Machine) != nil || g.Fault != "" {
		return []record.Finding{unreachableNotice(l, g)}
	}
	if g.Stuck != "" {
		return []record.Finding{{
			Code:    code.VolumeStuck,
			Subject: volume,
			Text:    g.Subject() + " gets no new copies and backups: " + g.Stuck,
			Advice:  "Mend this on " + source,
			Problem: true,
		}}
	}
	if g.Auto {
		return defaultCopyNotices(l, g)
	}
	current, why, isLasting := 0, "", false
	for _, h := range g.Holders {
		host := l.MachineName(h.Machine)
		if l.CheckUp(h.Machine) != nil {
			h.Error = "the machine is down"
		}
		switch {
		case h.Behind && !h.Filling:
			text := fmt.Sprintf("the copy of %s on %s is behind: it is from %s: %s", g.Subject(), host, wording.Time(h.Time), cmp.Or(h.Error, "the copying is too slow"))
			all = append(all, record.Finding{
				Code:    code.CopyBehind,
				Subject: volume,
				Machine: host,
				Text:    text,
				Advice:  "No automatic fail-over uses it, and reboots wait. Check the disk and the network of " + host,
				Problem: true,
			})
		case h.Filling || l.CheckUp(h.Machine) != nil:
			why = cmp.Or(why, "on "+host+": "+cmp.Or(h.Error, "the copy is filling"))
			isLasting = isLasting || h.Behind && h.Error != ""
		default:
			current++
		}
	}
	if all == nil && current+1 < g.Copies {
		if others := slices.DeleteFunc(l.RankTargets(g), func(id string) bool { return g.Holder(id) != nil }); why == "" && len(others) > 0 {
			_, err := l.CheckHolder(g, others[0])
			why = cmp.Or(err, invalid.Errorf("a machine is about to begin")).Error()
		}
		text := fmt.Sprintf("%s has %d of %d copies: %s", g.Subject(), current+1, g.Copies, cmp.Or(why, "no further machine is up"))
		all = append(all, record.Finding{Code: code.CopiesMissing, Subject: volume, Text: text, Advice: "See: fleetctl volume list", Problem: isLasting})
	}
	if current > 0 {
		g.Fault = "supposed"
		if _, err := l.PlanGroupMove(g, record.MoveFailover, ""); err != nil {
			advice := "Mend this while " + source + " is up"
			if errors.Is(err, layout.ErrNoRoom) {
				advice = "If another machine has room, it gets a copy. Otherwise add one, or make room, while " + source + " is up"
			}
			all = append(all, record.Finding{
				Code:    code.VolumeNoFailover,
				Subject: volume,
				Text:    g.Subject() + " would find no machine for a fail-over: " + err.Error(),
				Advice:  advice,
			})
		}
	}
	return all
}

// defaultCopyNotices returns a warning if the default copy of a group fails.
func defaultCopyNotices(l *layout.Layout, g record.VolumeGroup) []record.Finding {
	var reason string
	for _, h := range g.Holders {
		isLate := h.Behind && !h.Filling
		if h.Error == "" && !isLate || h.IsCurrent() || !l.IsUp(h.Machine) { // a machine that is down has its own finding
			return nil
		}
		reason = cmp.Or(reason, "on "+l.MachineName(h.Machine)+": "+cmp.Or(h.Error, "the copying is too slow"))
	}
	if reason == "" {
		return nil
	}
	return []record.Finding{{
		Code:    code.CopiesMissing,
		Subject: g.Volumes[0].Name,
		Text:    g.Subject() + " has no current copy: " + reason,
		Advice:  "Mend this, or add a machine. If the volume needs no copy, set Copies=1 for its unit",
	}}
}

// recoveryAdvice returns the next step for a group whose source is lost. It leads to the newest point. The obstacle
// and the last try are those of a fail-over.
func recoveryAdvice(l *layout.Layout, g record.VolumeGroup, obstacle error, lastTry record.Move) string {
	volume := wording.ShellWord(g.Volumes[0].Name)
	points := l.RecoveryPoints(g, nil)
	var top record.RecoveryPoint
	var more string
	for _, p := range points {
		if p.IsAdvisable() {
			top = p
			break
		}
		if more == "" && !p.SetAside {
			more = "\n  The newest point is " + p.Describe(l.MachineName) + ", but " + p.Obstacle + "."
		}
	}
	const goOn = "Bring the data back, or go on with "
	more += "\n  For all recovery points, see: fleetctl volume points " + volume
	switch {
	case top.Kind == record.PointCopy && obstacle != nil:
		return fmt.Sprintf("It cannot fail over: %v.\n  %s has a copy from %s. %s, and run: fleetctl volume failover %s",
			obstacle, l.MachineName(top.Machine), wording.Time(top.Time), layout.MendingOf(obstacle), volume) + more
	case top.Kind == record.PointCopy && lastTry.Message != "":
		return fmt.Sprintf("Mend the cause, and run: fleetctl volume failover %s\n  The last try: %s", volume, lastTry.Describe(l.MachineName)) + more
	case top.Kind == record.PointCopy:
		return fmt.Sprintf(goOn+"the copy from %s: %s", wording.Time(top.Time), top.Command(l.MachineName)) + more
	case top.Kind == record.PointBackup:
		return fmt.Sprintf(goOn+"the last backup: fleetctl volume restore %s\n  It is from %s.", volume, wording.Time(top.Time)) + more
	case top.Kind != "":
		return goOn + top.Describe(l.MachineName) + ": " + commandFor(l, top) + more
	case l.Repository.Address != "": // the record of a restored cluster may be older than the first backup
		return goOn + "the last backup: fleetctl volume restore " + volume + more
	case len(points) > 0:
		return "Bring the data back. No recovery point is ready for use." + more
	}
	return fmt.Sprintf("It cannot fail over: %v.\n  Bring the data back, or see: fleetctl volume forget --help", obstacle)
}

// futureNotices reports each group, and each volume outside the pool, with a recovery point whose time has not come yet.
func futureNotices(l *layout.Layout, now time.Time) (all []record.Finding) {
	check := func(volume string, points []record.RecoveryPoint, backups ...time.Time) {
		for _, t := range backups {
			points = append(points, record.RecoveryPoint{Kind: record.PointBackup, Time: t})
		}
		i := slices.IndexFunc(points, func(p record.RecoveryPoint) bool { return p.IsInFuture(now) })
		if i < 0 {
			return
		}
		all = append(all, record.Finding{
			Code:    code.PointInFuture,
			Subject: volume,
			Text:    "volume " + volume + " has a recovery point from the future: " + points[i].Describe(l.MachineName),
			Advice:  "A clock is wrong, or was. Choose a point by its place in the list, and not by its time: fleetctl volume points " + wording.ShellWord(volume),
		})
	}
	for _, g := range l.Groups {
		if len(g.Volumes) > 0 {
			check(g.Volumes[0].Name, l.RecoveryPoints(g, nil), g.Backup.Ahead)
		}
	}
	for _, v := range l.Volumes() {
		if l.Groups.Of(v.Name, v.Machine).ID == "" && !v.Forgotten {
			check(v.Name, nil, v.Backup.Time, v.Backup.Ahead)
		}
	}
	return all
}
