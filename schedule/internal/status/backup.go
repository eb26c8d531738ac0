package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	// A backup is old if writes have waited for oldBackup, and untested after oldTest.
	oldBackup = 3 * time.Hour
	oldTest   = 9 * 24 * time.Hour
)

// groupBackupNotices returns the findings about the backups of a group.
func groupBackupNotices(l *layout.Layout, g record.VolumeGroup, now time.Time) []record.Finding {
	if l.Repository.IsOn() {
		return backupNotices(g.Backup, g.Volumes[0].Name, now)
	}
	if l.Repository.History.Drill {
		return nil
	}
	advice := "Run: strake backup --to " + wording.ShellWord(cmp.Or(l.Repository.Address, "REPOSITORY"))
	if l.Repository.Address != "" {
		advice += "\n  Add --env-file PATH if the repository needs a login."
	}
	return []record.Finding{{
		Code:    code.BackupOff,
		Subject: g.Volumes[0].Name,
		Text:    "volume " + wording.GroupName(g.Volumes) + " gets no backups",
		Advice:  advice,
	}}
}

// otherBackupNotices returns the findings about the backups of the store, and about the volumes outside the pool.
func otherBackupNotices(l *layout.Layout, now time.Time) (all []record.Finding) {
	if l.Repository.History.Drill {
		all = append(all, drillNotice(l.Repository.History.Confinement))
	}
	if !l.Repository.IsOn() {
		return all
	}
	if !l.Repository.KeyFetched {
		all = append(all, record.Finding{
			Code:   code.BackupNoKey,
			Text:   "the cluster does not know that you have its recovery key, without which no backup can be restored",
			Advice: "Run this, and keep the file outside the cluster: strake recovery-key >key",
		})
	}
	if reason := l.Repository.ThinError; reason != "" {
		all = append(all, record.Finding{
			Code: code.BackupThinFailed,
			Text: "old backups cannot be deleted, so the repository grows: " + reason,
			Advice: "Let the login delete files, and run: strake backup --now\n  " +
				"If the repository is append-only, run \"strake backup --to\" again, with --append-only",
		})
	}
	all = append(all, inPlaceNotices(l, now)...)
	return append(all, backupNotices(l.Repository.Store, "", now)...)
}

// backupNotices returns the findings about the backup of a volume, or of the store if the name is empty.
func backupNotices(b record.Backup, volume string, now time.Time) (all []record.Finding) {
	saved := "the store"
	if volume != "" {
		saved = "volume " + volume
	}
	add := func(kind record.FindingCode, state, reason, cause string) {
		all = append(all, record.Finding{
			Code:    kind,
			Subject: volume,
			Text:    strings.TrimSuffix("the backup of "+saved+" "+state+": "+reason, ": "),
			Advice:  backupAdvice(cause, volume),
			Problem: kind != code.BackupFailed,
		})
	}
	if !b.Lacks.IsZero() && now.Sub(b.Lacks) > oldBackup {
		add(code.BackupOld, "is old: it lacks the writes after "+wording.Time(b.Lacks), b.Error, b.Cause)
	}
	if b.Cause == transition.BackupChanging || b.Cause == transition.BackupUnsavable {
		add(code.BackupNotWhole, "cannot be made whole", b.Error, b.Cause)
	}
	if b.Unreadable != "" {
		add(code.BackupIncomplete, "lacks unreadable files", b.Unreadable, transition.BackupBadFile)
	}
	isExplained := b.Unreadable != "" && b.TestCause == transition.BackupBadFile
	if b.TestError != "" && !isExplained {
		add(code.BackupTestFailed, "fails its test", b.TestError, b.TestCause)
	}
	switch {
	case all != nil: // these explain the lesser faults
	case !b.Tested.IsZero() && now.Sub(b.Tested) > oldTest:
		add(code.BackupUntested, "is untested since "+wording.Time(b.Tested), b.Error, b.Cause)
	case b.Error != "":
		add(code.BackupFailed, "fails", b.Error, b.Cause)
	case b.Tested.IsZero():
		all = append(all, record.Finding{
			Code:    code.BackupUntested,
			Subject: volume,
			Text:    saved + " has no tested backup yet",
			Advice:  "Wait for the first one. See: fleetctl volume list",
		})
	}
	return all
}

// backupAdvice returns the step that mends a cause such as transition.BackupDamaged.
func backupAdvice(cause, volume string) string {
	const retry = "run: strake backup --now"
	switch cause {
	case transition.BackupUnreachable:
		return "Check that this machine has restic, its login or SSH key, and a route to the repository. Then " + retry
	case transition.BackupDamaged:
		return "New backups there would use the damaged data again. Keep the repository for its old backups, and run: strake backup --to NEW-REPOSITORY"
	case transition.BackupBadFile:
		return "Check the disk of the machine that cannot read the files, and replace or delete them. Then " + retry +
			"\n  To get them from an earlier backup: fleetctl volume restore " + wording.ShellWord(volume) + " --at TIME --to DIR"
	case transition.BackupBadCopy:
		return "Check the disk of that machine. When \"fleetctl volume list\" shows the copy as current, " + retry
	case transition.BackupChanging:
		return transition.BackupChangingAdvice
	case transition.BackupUnsavable:
		return "Bring its files back, or give the unit a volume of Podman or a folder. Then " + retry +
			"\n  If the files are lost: fleetctl volume restore " + wording.ShellWord(volume) +
			"\n  If the data needs no backup, set Copies=0 for its unit"
	case transition.BackupNoRoom:
		return "The test needs room for the volumes a second time. Free some space on that machine, and " + retry
	}
	return "The cluster retries. To try at once, " + retry
}

// RelevantRisks omits the second writer in a drill, which shares no data with the old machines.
func RelevantRisks(r record.Repository, all []record.Risk) []record.Risk {
	return slices.DeleteFunc(all, func(risk record.Risk) bool { return r.History.Drill && risk.Kind == record.RiskTwoWriters })
}

// inPlaceNotices returns the findings about the volumes outside the pool, while backups are on.
func inPlaceNotices(l *layout.Layout, now time.Time) (all []record.Finding) {
	for _, v := range l.Volumes() {
		switch coverage := l.Coverage(v); {
		case coverage == layout.CoverageUndecided:
			text, advice := transition.BackupUndecided(v.Name, v.Backup.Size)
			all = append(all, record.Finding{Code: code.BackupPartial, Subject: v.Name, Machine: l.MachineName(v.Machine), Text: text, Advice: advice})
		case coverage != layout.CoveredInPlace:
		case l.IsUp(v.Machine):
			all = append(all, backupNotices(v.Backup.Backup, v.Name, now)...)
		case v.Binds(): // a global unit goes on without its machine
			all = append(all, outOfReachNotice(l, v))
		}
	}
	return all
}

func outOfReachNotice(l *layout.Layout, v record.Volume) record.Finding {
	host := l.MachineName(v.Machine)
	next := "It has no backup. To give it up: fleetctl volume forget " + wording.ShellWord(v.Name)
	if v.Backup.ID != "" {
		next = fmt.Sprintf("To go on with the backup from %s: fleetctl volume restore %s", wording.Time(v.Backup.Time), wording.ShellWord(v.Name))
	}
	return record.Finding{
		Code:    code.VolumeUnreachable,
		Subject: v.Name,
		Text:    fmt.Sprintf("volume %s gets no backups, because it is out of reach on %s: the machine is down", v.Name, host),
		Advice:  cmp.Or(adviceDuringRecovery(l, v.Name), "Bring "+host+" back. "+next),
		Problem: true,
	}
}

// drillNotice takes the BackupHistory.Confinement of a drill.
func drillNotice(c *record.Confinement) record.Finding {
	reach := "its units reach nothing outside"
	switch {
	case c == nil:
		reach = "its units can act on the outside"
	case len(c.Allow) > 0:
		var networks []string
		for _, p := range c.Allow {
			networks = append(networks, p.String())
		}
		reach += " but " + strings.Join(networks, " and ")
	}
	return record.Finding{
		Code:   code.Drill,
		Text:   "this cluster is a restore drill: " + reach + "; it holds no floating address, orders no certificate, and sends no alert",
		Advice: "To end the drill, run on each of its machines: strake leave --force",
	}
}
