// Package epoch has the identity of data. The record of a volume and a mark on its files have the same
// epoch, and a unit starts only if they agree. The package does no I/O.
//
//	first start   the record has no epoch; the agent marks the files, and then writes the record
//	move          the target marks its copy, and the record takes that epoch; the source marks its copy as left
//	accept        the record gets Any or Present, and the agent goes on as at the first start
//	forget        the records of older copies get Except, so a first start on their machines does not take them
package epoch

import (
	"crypto/rand"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
)

// These values stand in place of an epoch.
const (
	Any      = "any"      // a user has accepted all that the machine has, even nothing
	Present  = "present"  // a user has accepted the files of the machine, which must exist
	Unmarked = "unmarked" // the file system keeps no marks; it is the mark of all its files, too
)

const (
	leftPrefix   = "left for "
	exceptPrefix = "except "
)

// New returns a random epoch. It begins with the time, which serves only to word a difference.
func New(now time.Time) string { return now.UTC().Format(time.RFC3339) + "/" + rand.Text() }

// Name returns a random name for a volume group, or for one of its epochs.
func Name() string { return strings.ToLower(rand.Text()[:10]) }

// Live returns the name of the live data of a group in its pool. It is the epoch of all volumes there, which
// have no marks.
func Live(group, epoch string) string { return group + "/live-" + epoch }

// Of returns the epoch in the name of a subvolume, which is GROUP/KIND-EPOCH or GROUP/KIND-EPOCH-VERSION-TIME.
func Of(subvolume string) string {
	_, rest, _ := strings.Cut(subvolume, "-")
	name, _, _ := strings.Cut(rest, "-")
	return name
}

// Version returns the counter in the name of a snapshot. It grows with each change of the data in one epoch.
func Version(snapshot string) (version uint64, ok bool) {
	parts := strings.Split(snapshot, "-")
	if len(parts) != 4 {
		return 0, false
	}
	version, err := strconv.ParseUint(parts[2], 10, 64)
	return version, err == nil
}

// IsFrom reports whether the name of a snapshot has a time.
func IsFrom(snapshot string, t time.Time) bool {
	return strings.HasSuffix(snapshot, "-"+strconv.FormatInt(t.Unix(), 10))
}

// IsLive reports whether an epoch is from Live.
func IsLive(recorded string) bool { return strings.Contains(recorded, "/live-") }

// IsCopied reports whether the name of a subvolume is that of a snapshot for copies and moves.
func IsCopied(subvolume string) bool { return strings.Contains(subvolume, "/snap-") }

// Left returns the mark of a copy that a move to a machine has left behind.
func Left(machineID string) string { return leftPrefix + machineID }

// Except stands in place of an epoch. It takes all that the machine has, but not its old copy with the given epoch.
func Except(old string) string { return exceptPrefix + old }

// IsExcept reports whether an epoch is from Except.
func IsExcept(recorded string) bool { return strings.HasPrefix(recorded, exceptPrefix) }

// MayBeEmpty reports whether the volume of a record need not exist.
func MayBeEmpty(recorded string) bool { return recorded == "" || recorded == Any || IsExcept(recorded) }

// IsOpen reports whether a record still waits for its epoch.
func IsOpen(recorded string) bool { return MayBeEmpty(recorded) || recorded == Present }

// Difference says why files are not the data of a record. The zero value means that they are.
type Difference struct {
	Code      string
	Reason    string // the end of a sentence about the volume
	MovedTo   string // ID of the machine to which the data has moved, if the mark tells it
	IsGivenUp bool   // the newer data is forgotten
}

// Compare compares the mark of files with their record.
func Compare(recorded, mark string, exists bool) Difference {
	movedTo, isLeft := strings.CutPrefix(mark, leftPrefix)
	isEpoch := mark != "" && mark != Unmarked
	isOld := isLeft || isEpoch && recorded == Except(mark)
	switch {
	case IsExcept(recorded) && isOld:
		return Difference{Code: code.DataReplaced, Reason: "is an old copy of forgotten data", IsGivenUp: true}
	case IsExcept(recorded):
		return Difference{}
	case recorded == Any, recorded == Present && exists, recorded == "" && !isLeft, exists && mark == recorded:
		return Difference{}
	case !exists:
		return Difference{Code: code.DataMissing, Reason: "is missing"}
	case isLeft:
		return Difference{Code: code.DataMoved, Reason: "is an old copy", MovedTo: movedTo}
	case mark == "" || mark == Unmarked || recorded == Unmarked:
		return Difference{Code: code.DataMissing, Reason: "is missing: its place has other files, or none"}
	}
	made, _, _ := strings.Cut(mark, "/")
	if mark < recorded {
		return Difference{Code: code.DataReplaced, Reason: "is an old copy, which came here at " + made}
	}
	return Difference{Code: code.DataReplaced, Reason: "is newer than its record, as after a restore of the cluster: it came here at " + made}
}
