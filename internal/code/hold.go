package code

// The checks of a machine give these codes when they hold a unit back. The subject is the unit.
const (
	UnitNoLease     = "unit-no-lease"
	UnitNoImage     = "unit-no-image"
	UnitNoPath      = "unit-no-path"
	UnitNoSecret    = "unit-no-secret"
	UnitNoPoint     = "unit-no-point"
	UnitCopying     = "unit-copying"
	UnitUnconfined  = "unit-unconfined"
	UnitUnsupported = "unit-unsupported"
	UnitWaits       = "unit-waits"

	DataMissing    = "data-missing"
	DataReplaced   = "data-replaced"
	DataMoved      = "data-moved"
	DataElsewhere  = "data-elsewhere"
	DataUnreadable = "data-unreadable"
	DataNotInPool  = "data-not-in-pool"
)

// IsWrongData reports whether a unit waits for files that "fleetctl volume accept" can replace.
func IsWrongData(code string) bool {
	return code == DataMissing || code == DataReplaced || code == DataMoved
}
