package registry

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
)

// subject names a group by its first volume.
func (g VolumeGroup) subject() string { return "volume " + g.Volumes[0].Name }

func timeText(t time.Time) string { return t.UTC().Format(time.DateTime + " UTC") }

// Describe returns the state of a copy in a few words, such as "current, 12s old".
func (h Holder) Describe(now time.Time) string {
	age := max(now.Sub(h.Time), 0).Round(time.Second)
	switch {
	case h.Filling:
		return "filling"
	case h.Behind:
		return fmt.Sprintf("behind, %v old", age)
	}
	return fmt.Sprintf("current, %v old", age)
}

// groupNotices returns the findings about copies, kept data and backups.
func (l *Layout) groupNotices(now time.Time) (all []Notice) {
	for _, g := range l.groups {
		for _, k := range g.Kept {
			if k.Update == nil { // such a point ends by itself
				all = append(all, l.keptNotice(k))
			}
		}
		if len(g.Volumes) == 0 {
			continue
		}
		all = append(all, l.copyNotices(g)...)
		all = append(all, l.groupBackupNotices(g, now)...)
	}
	return slices.Concat(all, l.futureNotices(now), l.otherBackupNotices(now))
}

func (l *Layout) keptNotice(k KeptData) Notice {
	volume, host := cmp.Or(k.Volumes...), l.MachineName(k.Machine)
	n := Notice{
		Code:    code.DataKept,
		Subject: k.Name,
		Text:    fmt.Sprintf("%s keeps unused data as %s: %s, from %s", host, k.Name, strings.Join(k.Volumes, ", "), timeText(k.Time)),
		Advice: fmt.Sprintf("To look at it: fleetctl volume restore %s --kept %s --to DIR\n  To delete it: fleetctl volume forget --kept %[2]s",
			shellWord(volume), k.Name),
	}
	if !k.LostAfter.IsZero() {
		n.Code = code.WritesLost
		n.Problem = true
		n.Text = fmt.Sprintf("volume %s has failed over at %s: it lacks what was written on %s after %s", volume, timeText(k.Time), host, timeText(k.LostAfter))
	}
	if k.Snapshot == "" || l.checkUp(k.Machine) != nil {
		n.Advice = fmt.Sprintf("If %s returns with its disk, it keeps these writes. To give them up: fleetctl volume forget --kept %s", host, k.Name)
	}
	if n.Problem && len(k.Volumes) > 1 {
		n.Advice = "This covers all of these volumes: " + strings.Join(k.Volumes, ", ") + "\n  " + n.Advice
	}
	return n
}

// unreachableNotice returns the problem of a group whose source is lost. It begins with a fail-over that comes by itself.
func (l *Layout) unreachableNotice(g VolumeGroup) Notice {
	n := Notice{Code: code.VolumeUnreachable, Subject: g.Volumes[0].Name, Problem: true}
	cause := fmt.Sprintf("is out of reach on %s: %s", l.MachineName(g.Machine), cmp.Or(g.Fault, "the machine is down"))
	failover, obstacle := l.PlanGroupMove(g, MoveFailover, "")
	lastTry := l.lastFailure(failover)
	comesByItself := obstacle == nil && g.Failover > 0 && g.Holder(failover.To).IsCurrent()
	if !comesByItself || lastTry.Message != "" {
		n.Text = g.subject() + " " + cause
		n.Advice = cmp.Or(l.adviceDuringRecovery(n.Subject), l.recoveryAdvice(g, obstacle, lastTry))
		return n
	}
	when := fmt.Sprint("within ", g.Failover)
	if since, isKnown := l.downSince[g.Machine]; isKnown {
		when = "at about " + timeText(since.Add(g.Failover)) // a new leader starts its timer again
	}
	n.Text = fmt.Sprintf("%s fails over to %s %s, because it %s", g.subject(), l.MachineName(failover.To), when, cause)
	n.Advice = fmt.Sprintf("Its units then start from the copy from %s. To do that now: fleetctl volume failover %s",
		timeText(g.Holder(failover.To).Time), shellWord(n.Subject))
	return n
}

// adviceDuringRecovery returns the advice for a volume whose restore or fail-over is under way, or "".
func (l *Layout) adviceDuringRecovery(volume string) string {
	for _, u := range l.sorted {
		if m := u.Move; m != nil && m.IsRecovery() && m.Takes(volume) {
			return fmt.Sprintf("Wait: its %s to %s is running", m.Cause, l.MachineName(m.To))
		}
	}
	return ""
}

// copyNotices returns the findings about the source and the holders of a group.
func (l *Layout) copyNotices(g VolumeGroup) (all []Notice) {
	volume := g.Volumes[0].Name
	source := l.MachineName(g.Machine)
	if l.checkUp(g.Machine) != nil || g.Fault != "" {
		return []Notice{l.unreachableNotice(g)}
	}
	if g.Stuck != "" {
		return []Notice{{
			Code:    code.VolumeStuck,
			Subject: volume,
			Text:    g.subject() + " gets no new copies and backups: " + g.Stuck,
			Advice:  "Mend this on " + source,
			Problem: true,
		}}
	}
	current, why, isLasting := 0, "", false
	for _, h := range g.Holders {
		host := l.MachineName(h.Machine)
		if l.checkUp(h.Machine) != nil {
			h.Error = "the machine is down"
		}
		switch {
		case h.Behind && !h.Filling:
			text := fmt.Sprintf("the copy of %s on %s is behind: it is from %s: %s", g.subject(), host, timeText(h.Time), cmp.Or(h.Error, "the copying is too slow"))
			all = append(all, Notice{
				Code:    code.CopyBehind,
				Subject: volume,
				Machine: host,
				Text:    text,
				Advice:  "No automatic fail-over uses it, and reboots wait. Check the disk and the network of " + host,
				Problem: true,
			})
		case h.Filling || l.checkUp(h.Machine) != nil:
			why = cmp.Or(why, "on "+host+": "+cmp.Or(h.Error, "the copy is filling"))
			isLasting = isLasting || h.Behind && h.Error != ""
		default:
			current++
		}
	}
	if all == nil && current+1 < g.Copies {
		if others := slices.DeleteFunc(l.RankTargets(g), func(id string) bool { return g.Holder(id) != nil }); why == "" && len(others) > 0 {
			_, err := l.CheckHolder(g, others[0])
			why = cmp.Or(err, invalidf("a machine is about to begin")).Error()
		}
		text := fmt.Sprintf("%s has %d of %d copies: %s", g.subject(), current+1, g.Copies, cmp.Or(why, "no further machine is up"))
		all = append(all, Notice{Code: code.CopiesMissing, Subject: volume, Text: text, Advice: "See: fleetctl volume list", Problem: isLasting})
	}
	if current > 0 {
		g.Fault = "supposed"
		if _, err := l.PlanGroupMove(g, MoveFailover, ""); err != nil {
			advice := "Mend this while " + source + " is up"
			if errors.Is(err, ErrNoRoom) {
				advice = "If another machine has room, it gets a copy. Otherwise add one, or make room, while " + source + " is up"
			}
			all = append(all, Notice{
				Code:    code.VolumeNoFailover,
				Subject: volume,
				Text:    g.subject() + " would find no machine for a fail-over: " + err.Error(),
				Advice:  advice,
			})
		}
	}
	return all
}
