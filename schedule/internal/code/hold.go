package code

// The checks of a machine give these codes when they hold a unit back. The subject is the unit.
const (
	UnitNoLease  = "unit-no-lease"
	UnitNoImage  = "unit-no-image"
	UnitNoSecret = "unit-no-secret"
	UnitCopying  = "unit-copying"

	DataMissing    = "data-missing"
	DataReplaced   = "data-replaced"
	DataMoved      = "data-moved"
	DataUnreadable = "data-unreadable"
	DataNotInPool  = "data-not-in-pool"
)
