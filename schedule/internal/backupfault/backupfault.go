// Package backupfault has the values of registry.Backup.Cause and TestCause, which select the advice of a finding.
// They are stored. An empty or unknown value gets a general advice.
package backupfault

// The causes of a failed backup or test.
const (
	Unreachable = "unreachable" // the machine cannot open the repository
	Damaged     = "damaged"     // the repository has lost data
	BadFile     = "bad-file"    // a file in the pool is unreadable
	BadCopy     = "bad-copy"    // a copy differs from its source, and is made again
	NoRoom      = "no-room"     // the pool has no room for the test
)
