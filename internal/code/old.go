package code

import (
	"regexp"
	"strings"
	"sync"
)

// This file reads the sentences of 762f4f21 and earlier releases, which had no codes. These sentences are
// frozen: a new or reworded finding changes nothing here.

// OldRemoval is the failure of the store that a removed machine reports.
const OldRemoval = "this machine was removed from the cluster"

// OfOldFinding returns the identity of a finding that has no code.
func OfOldFinding(text, advice string, isProblem bool) ID {
	whole := text + "\n" + advice
	for i, pattern := range oldPatterns() {
		match := pattern.FindStringSubmatchIndex(whole)
		if match == nil {
			continue
		}
		expand := func(template string) string { return string(pattern.ExpandString(nil, template, whole, match)) }
		old := oldFindings[i]
		if old.code == TieBroken && !isProblem { // both have the same sentence
			old.code = TieIgnored
		}
		return ID{Code: old.code, Subject: expand(old.subject), Machine: expand(old.machine)}
	}
	return ID{Code: Other, Subject: OldKey(text)}
}

// OldKey returns the key under which earlier releases look for the alert about a finding.
func OldKey(text string) string {
	for _, separator := range []string{": ", " since ", " shows ", ", and ends ", " ends ", "\n"} {
		text, _, _ = strings.Cut(text, separator)
	}
	return text
}

// OfOldWarning returns the code for a unit.State.Warning that has none.
func OfOldWarning(warning string) string {
	return OfOldFinding("a.service on a: "+warning, "", false).Code
}

// OfOldDataFault returns the code for a record.DataFault that has none.
func OfOldDataFault(reason, movedTo string, unreadable bool) string {
	switch {
	case unreadable:
		return DataUnreadable
	case strings.HasPrefix(reason, "does not come from the pool"):
		return DataNotInPool
	case movedTo != "":
		return DataMoved
	case strings.HasPrefix(reason, "is missing"):
		return DataMissing
	}
	return DataReplaced
}

// OldResult returns the Result of a record.Verdict that has only a Reason.
func OldResult(reason string) string {
	result, hasFailed := strings.CutPrefix(reason, "has failed (")
	if !hasFailed {
		return ""
	}
	return strings.TrimSuffix(result, ")")
}

var oldPatterns = sync.OnceValue(func() (all []*regexp.Regexp) {
	words := strings.NewReplacer(
		"NAME", `([^\s:,]+)`,
		"UNIT", `([^\s/]+\.[a-z]+)`,
		"FRONTEND", `(https://\S+|\S+:\d+)`,
		"VOLUME", `volume (.+?)`,
		"SAVED", `(?:the store|volume (.+?))`,
	)
	for _, old := range oldFindings {
		all = append(all, regexp.MustCompile("^"+words.Replace(old.start)))
	}
	return all
})

// oldFindings has a pattern for the start of each sentence. The first match counts.
var oldFindings = []struct{ start, code, subject, machine string }{
	{`NAME (does not respond: |is down\.)`, MachineUnreachable, "$1", "$1"},
	{`NAME has not yet reported`, MachineOutdated, "$1", "$1"},
	{OldRemoval, MachineRemoved, "", ""},
	{`this host is a copy of`, MachineCloned, "", ""},
	{`this machine no longer has the address`, MachineNoAddress, "", ""},
	{`NAME keeps getting lost: `, MachineUnsteady, "$1", "$1"},
	{`NAME cannot write: `, CannotWrite, "$1", "$1"},
	{`NAME cannot run containers: `, CannotContain, "$1", "$1"},
	{`NAME cannot serve: `, CannotServe, "$1", "$1"},
	{`the clock of NAME shows`, ClockWrong, "$1", "$1"},
	{`the disk of (.+) on NAME is filling up`, DiskFilling, "$1", "$2"},
	{`the disk of (.+?) on NAME `, DiskFailed, "$1", "$2"},
	{`on NAME, UNIT waits for its data`, DataMissing, "$2", "$1"},
	{`on NAME, `, PoolFull, "$1", "$1"},
	{`alerts on NAME: `, AlertFailed, "$1", "$1"},
	{`the certificate of the web page on NAME `, PageCertificate, "$1", "$1"},

	{`(no quorum on |this machine reaches no quorum)`, NoQuorum, "", ""},
	{`NAME reaches the store, but`, StoreUnreachable, "", ""},
	{`NAME cannot serve as a member`, MemberBlocked, "$1", "$1"},
	{`the v3 API refuses all writes`, V3Corrupt, "", ""},
	{`the v3 API refuses puts`, V3Full, "", ""},
	{`the v3 API is nearly full`, V3Filling, "", ""},

	{`UNIT: no second machine can take it`, UnitNoStandby, "$1", ""},
	{`UNIT: no machine can run it`, UnitUnplaced, "$1", ""},
	{`UNIT: `, UnitDown, "$1", ""},
	{`UNIT kept failing on`, UnitHealed, "$1", ""},
	{`UNIT keeps failing, and`, UnitKeepsFailing, "$1", ""},
	{`UNIT stays on`, UnitNotDrained, "$1", ""},
	{`UNIT could not return`, UnitNotReturned, "$1", ""},
	{`UNIT has an older file than its instances`, TemplateOutdated, "$1", ""},
	{`UNIT has (an older|its previous) file`, RolloutFailed, "$1", ""},
	{`UNIT has AtMostOnce=`, LeaseFragile, "$1", ""},
	{`the last run of UNIT has failed`, JobFailed, "$1", ""},
	{`UNIT and UNIT need one machine`, TieBroken, "$1 $2", ""},
	{`UNIT on NAME: (?s:.*); the unit will not start again`, DataChanged, "$1", "$2"},
	{`UNIT on NAME: AtMostOnce=`, UnitEscapes, "$1", "$2"},
	{`UNIT on NAME: other machines cannot look up`, UnitNoNames, "$1", "$2"},
	{`UNIT on NAME: each stop deletes`, DataFleeting, "$1", "$2"},
	{`UNIT on NAME: .* is (only )?in memory, `, DataInMemory, "$1", "$2"},
	{`UNIT on NAME: `, UnitWarning, "$1", "$2"},

	{`.+? keeps unused data as (\S+): `, DataKept, "$1", ""},
	{`VOLUME has failed over at (?s:.*) --kept (\S+)$`, WritesLost, "$2", ""},
	{`VOLUME is out of reach on`, VolumeUnreachable, "$1", ""},
	{`VOLUME gets no new copies`, VolumeStuck, "$1", ""},
	{`VOLUME would find no machine`, VolumeNoFailover, "$1", ""},
	{`VOLUME has \d+ of \d+ copies`, CopiesMissing, "$1", ""},
	{`VOLUME has separate data`, VolumeSplit, "$1", ""},
	{`VOLUME gets no backups`, BackupOff, "$1", ""},
	{`the copy of VOLUME on (.+?) is behind`, CopyBehind, "$1", "$2"},
	{`some volumes have no backups`, BackupPartial, "", ""},
	{`the backup of SAVED is old: it lacks`, BackupOld, "$1", ""},
	{`the backup of SAVED fails its test`, BackupTestFailed, "$1", ""},
	{`the backup of SAVED is untested since`, BackupUntested, "$1", ""},
	{`the backup of SAVED fails`, BackupFailed, "$1", ""},
	{`SAVED has no tested backup yet`, BackupUntested, "$1", ""},

	{`FRONTEND of \S+ is not served`, ServiceConflict, "$1", ""},
	{`FRONTEND of \S+ is open to all clients: on NAME,`, ServiceOpen, "$1", "$2"},
	{`FRONTEND has no backend`, ServiceNoBackend, "$1", ""},
	{`FRONTEND on NAME: `, ServiceFailed, "$1", "$2"},
	{`FRONTEND is not served`, HTTPSOff, "$1", ""},
	{`no machine holds the address (\S+?)(: |\n)`, AddressNoHolder, "$1", ""},
	{`[^:]+ both hold the address (\S+)`, AddressHeldTwice, "$1", ""},
	{`HTTPS on NAME: `, ProxyFailed, "$1", "$1"},
	{`the order of the certificate of NAME has failed`, CertificateRefused, "https://$1", ""},
	{`the certificate of NAME: `, CertificateInvalid, "https://$1", ""},
	{`the certificate of NAME is being ordered`, CertificateMissing, "https://$1", ""},
	{`NAME has no certificate`, CertificateMissing, "https://$1", ""},
	{`the certificate of NAME (is not renewed|ends)`, CertificateEnds, "https://$1", ""},

	{`NAME runs a version that is too old`, VersionTooOld, "$1", "$1"},
	{`the last upgrade of NAME was rolled back`, UpgradeRolledBack, "$1", "$1"},
	{`reboots are halted`, RebootsHalted, "", ""},
	{`no known program asks for a reboot`, RebootNoSource, "", ""},
	{`the updates of the channel (\S+) are paused`, OSUpdatesPaused, "$1", ""},
	{`operating system of (?s:.*)\nIt retries every 5 minutes`, OSUpdateFailed, "", ""},
	{`operating system of [^:]+: update-engine`, OSUpdatesOff, "", ""},
	{`operating system of [^:]+: reboots are off`, OSAwaitsReboot, "", ""},
	{`operating system of [^:]+: version`, OSVersionBad, "", ""},
	{`operating system of [^:]+: it has no security fixes`, OSVersionOld, "", ""},

	{`([^:]+?) on NAME: `, PartFailed, "$1", "$2"},
}
