package transition

import "fmt"

// This file has the values of record.Backup.Cause and TestCause, which select the advice of a finding.
// They are stored. An empty or unknown value gets a general advice.

// The causes of a failed backup or test.
const (
	BackupUnreachable = "unreachable" // the machine cannot open the repository
	BackupDamaged     = "damaged"     // the repository has lost data
	BackupBadFile     = "bad-file"    // a file is unreadable
	BackupBadCopy     = "bad-copy"    // a copy differs from its source, and is made again
	BackupNoRoom      = "no-room"     // the pool has no room for the test
	BackupChanging    = "changing"    // the files of a volume outside the pool keep changing
	BackupUnsavable   = "unsavable"   // such files are missing, or out of reach
	BackupNoImage     = "no-image"    // the backup of the store lacks a built or loaded image
)

// BackupChangingAdvice is the next step for BackupChanging.
const BackupChangingAdvice = "Only the pool can save data that keeps changing. Give its unit Copies=1, and apply it: the unit then stops for one local copy.\n" +
	"  If the data needs no backup, set Copies=0, or NoBackup=PATH for one folder"

// BackupUndecided returns the finding about an outside folder that waits for a choice. The size is 0 if it is unknown.
func BackupUndecided(folder string, size int64) (text, advice string) {
	amount := "of unknown size"
	switch {
	case size >= 1<<30:
		amount = fmt.Sprintf("%.1f GiB", float64(size)/(1<<30))
	case size > 0:
		amount = fmt.Sprintf("%.1f MiB", float64(size)/(1<<20))
	}
	text = fmt.Sprintf("the folder %s (%s) is outside its project, and in no backup", folder, amount)
	advice = fmt.Sprintf("To save it, add Backup=%s to the options of its unit. To leave it out, add NoBackup=%[1]s. Then apply the unit", folder)
	return text, advice
}
