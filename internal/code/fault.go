package code

import (
	"cmp"
	"slices"
)

// ID identifies a finding. It has these fields of record.Notice.
type ID struct {
	Code    string `json:"code,omitempty"`
	Subject string `json:"subject,omitempty"`
	Machine string `json:"machine,omitempty"`
}

// Compare sorts by subject, machine and code.
func Compare(a, b ID) int {
	return cmp.Or(cmp.Compare(a.Subject, b.Subject), cmp.Compare(a.Machine, b.Machine), cmp.Compare(a.Code, b.Code))
}

// Fault returns the identity of the fault that a finding reports. A unit that does not work has one
// fault, however often the reason changes.
func (id ID) Fault() ID {
	switch id.Code {
	case UnitUnplaced, UnitNoLease, UnitNoImage, UnitNoPath, UnitNoSecret, UnitNoPoint, UnitCopying, UnitUnconfined, UnitUnsupported, UnitWaits, UnitSlowStart,
		DataMissing, DataReplaced, DataMoved, DataElsewhere, DataUnreadable, DataNotInPool:
		id.Code = UnitDown
	case SiteRootError:
		id.Code = SiteFailing
	}
	return id
}

// IsProgress reports whether a code tells of work under way, which needs no attention.
func IsProgress(code string) bool { return code == UnitChanging || code == SiteStarting }

// Hides reports whether the status shows this finding in place of another one, whose fault may go on.
func (id ID) Hides(other ID) bool {
	if id.Fault() == other.Fault() { // a problem has become a warning, or the reverse
		return true
	}
	return id.Subject == other.Subject && slices.Contains(hiddenBy[other.Code], id.Code)
}

// hiddenBy has for each code the codes that can take its place.
var hiddenBy = map[string][]string{
	ProxyFailed:        {CannotServe},
	V3Full:             {V3Corrupt},
	VolumeStuck:        {VolumeUnreachable},
	CopyBehind:         {VolumeUnreachable, VolumeStuck},
	CopiesMissing:      {VolumeUnreachable, VolumeStuck, CopyBehind},
	BackupOld:          {BackupOff},
	BackupIncomplete:   {BackupOff},
	BackupTestFailed:   {BackupOff, BackupIncomplete},
	BackupUntested:     {BackupOff, BackupOld, BackupTestFailed, BackupIncomplete},
	ServiceNoBackend:   {ServiceConflict, HTTPSOff},
	ServiceFailed:      {ServiceConflict, HTTPSOff, ServiceNoBackend},
	SiteFailing:        {ServiceConflict, HTTPSOff, ServiceNoBackend, SiteStarting},
	SiteRootError:      {ServiceConflict, HTTPSOff, ServiceNoBackend, SiteStarting},
	AddressNoHolder:    {AddressHeldTwice},
	AddressHeldTwice:   {AddressNoHolder},
	HTTPSOff:           {ServiceConflict},
	CertificateMissing: {ServiceConflict, HTTPSOff, CertificateRefused, CertificateInvalid},
	CertificateInvalid: {ServiceConflict, HTTPSOff, CertificateRefused, CertificateMissing},
	CertificateRefused: {ServiceConflict, HTTPSOff, CertificateInvalid, CertificateMissing, CertificateEnds},
	CertificateEnds:    {ServiceConflict, HTTPSOff, CertificateInvalid, CertificateMissing, CertificateRefused},
	OSUpdateFailed:     {OSUpdatesOff},
}
