// Package code has the values of record.FindingCode. A released code never changes its meaning. Each code has
// a row in the table at the end of this file, and one in docs/findings.md.
package code

// Machines.
const (
	MachineUnreachable = "machine-unreachable"
	MachineOutdated    = "machine-outdated"
	MachineRemoved     = "machine-removed"
	MachineCloned      = "machine-cloned"
	MachineUnsteady    = "machine-unsteady"
	MachineUnfit       = "machine-unfit"
	MachineNoAddress   = "machine-no-address"
	CannotWrite        = "cannot-write"
	CannotContain      = "cannot-run-containers"
	CannotServe        = "cannot-serve"
	ClockWrong         = "clock-wrong"
	PartFailed         = "part-failed"
	DiskFailed         = "disk-failed"
	DiskFilling        = "disk-filling"
	PoolFull           = "pool-full"
	PoolBroken         = "pool-broken"
	BootDisabled       = "boot-disabled"
	AlertFailed        = "alert-failed"
	AlertsOff          = "alerts-off"
	PageCertificate    = "page-certificate"
	RemovalUnconfirmed = "removal-unconfirmed"
	TimingOverridden   = "timing-overridden"
)

// The store.
const (
	NoQuorum         = "no-quorum"
	StoreUnreachable = "store-unreachable"
	MemberBlocked    = "member-blocked"
	StoreDamaged     = "store-damaged"
	StoreDiffers     = "store-differs"
	StoreReplaced    = "store-replaced"
	StoreSalvaged    = "store-salvaged"
	StoreUnverified  = "store-unverified"
	V3Corrupt        = "v3-corrupt"
	V3Full           = "v3-full"
	V3Filling        = "v3-filling"
)

// Units.
const (
	UnitDown         = "unit-down"
	UnitChanging     = "unit-changing"
	UnitUnplaced     = "unit-unplaced"
	UnitNoStandby    = "unit-no-standby"
	UnitHealed       = "unit-healed"
	UnitOutOfMemory  = "unit-out-of-memory"
	UnitKeepsFailing = "unit-keeps-failing"
	UnitNotDrained   = "unit-not-drained"
	UnitNotReturned  = "unit-not-returned"
	UnitEscapes      = "unit-escapes"
	UnitHasStore     = "unit-has-store"
	UnitNoNames      = "unit-no-names"
	UnitSlowStart    = "unit-slow-start"
	UnitNoRules      = "unit-no-rules"
	UnitOldNetwork   = "unit-old-network"
	UnitWarning      = "unit-warning"
	JobFailed        = "job-failed"
	JobMissed        = "job-missed"
	RolloutFailed    = "rollout-failed"
	TemplateOutdated = "template-outdated"
	TieBroken        = "tie-broken"
	TieIgnored       = "tie-ignored"
	LeaseFragile     = "lease-fragile"
	LeaseMissing     = "lease-missing"
	LeaseTooShort    = "lease-too-short"
)

// Releases. The subject is the application.
const (
	ReleaseRunning = "release-running"
	ReleaseStuck   = "release-stuck"
	ReleaseFailed  = "release-failed"
)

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
	DataUnwritable = "data-unwritable"
)

// Data.
const (
	DataChanged       = "data-changed"
	DataFleeting      = "data-fleeting"
	DataKept          = "data-kept"
	PointInFuture     = "point-in-future"
	WritesLost        = "writes-lost"
	VolumeShared      = "volume-shared"
	VolumeSplit       = "volume-split"
	VolumeUnreachable = "volume-unreachable"
	VolumeStuck       = "volume-stuck"
	VolumeNoFailover  = "volume-no-failover"
	CopyBehind        = "copy-behind"
	CopiesMissing     = "copies-missing"
	BackupOff         = "backup-off"
	BackupPartial     = "backup-partial"
	BackupNoKey       = "backup-no-key"
	BackupNotWhole    = "backup-not-whole"
	BackupOld         = "backup-old"
	BackupFailed      = "backup-failed"
	BackupTestFailed  = "backup-test-failed"
	BackupIncomplete  = "backup-incomplete"
	BackupThinFailed  = "backup-thin-failed"
	BackupUnreachable = "backup-unreachable"
	Drill             = "drill"
	BackupUntested    = "backup-untested"
)

// Services.
const (
	ServiceConflict    = "service-conflict"
	ServiceNoBackend   = "service-no-backend"
	ServiceFailed      = "service-failed"
	ServiceOpen        = "service-open"
	SiteFailing        = "site-failing"
	SiteRootError      = "site-root-error"
	SiteStarting       = "site-starting"
	SiteUnreachable    = "site-unreachable"
	PortPublic         = "port-public"
	AddressNoHolder    = "address-no-holder"
	AddressHeldTwice   = "address-held-twice"
	ProxyFailed        = "proxy-failed"
	HTTPSOff           = "https-off"
	CertificateMissing = "certificate-missing"
	CertificateInvalid = "certificate-invalid"
	CertificateRefused = "certificate-order-failed"
	CertificateEnds    = "certificate-ends"
)

// Upgrades, reboots and the operating system.
const (
	VersionTooOld     = "version-too-old"
	UpgradeRolledBack = "upgrade-rolled-back"
	RebootsHalted     = "reboots-halted"
	RebootNoSource    = "reboot-no-source"
	OSUpdatesOff      = "os-updates-off"
	OSUpdatesPaused   = "os-updates-paused"
	OSUpdateFailed    = "os-update-failed"
	OSAwaitsReboot    = "os-awaits-reboot"
	OSVersionBad      = "os-version-bad"
	OSVersionOld      = "os-version-old"
)

// Test is the code of a test alert.
const Test = "test"

// table has the traits of each code.
var table = map[string]Traits{
	MachineUnreachable: {Public: Whole},
	MachineOutdated:    {Public: Whole},
	MachineRemoved:     {Public: Whole},
	MachineCloned:      {Public: Whole},
	MachineUnsteady:    {Public: Whole},
	MachineUnfit:       {Public: Whole},
	MachineNoAddress:   {Public: Whole},
	CannotWrite:        {Public: Whole},
	CannotContain:      {Public: Whole},
	CannotServe:        {Public: Whole, HampersProxy: true},
	ClockWrong:         {Public: Whole},
	PartFailed:         {Public: Whole},
	DiskFailed:         {Public: Whole},
	DiskFilling:        {Public: Whole},
	PoolFull:           {Public: Whole},
	PoolBroken:         {Public: Whole},
	BootDisabled:       {Public: Whole},
	AlertFailed:        {Public: Whole, SendsNoAlert: true},
	AlertsOff:          {Public: Whole},
	PageCertificate:    {Public: Whole},
	RemovalUnconfirmed: {Public: Whole},
	TimingOverridden:   {Public: Whole},

	NoQuorum:         {Public: Whole},
	StoreUnreachable: {Public: Summary},
	MemberBlocked:    {Public: Whole},
	StoreDamaged:     {Public: Whole},
	StoreDiffers:     {Public: Whole},
	StoreReplaced:    {Public: Whole, IsStoreLoss: true},
	StoreSalvaged:    {Public: Whole, IsStoreLoss: true},
	StoreUnverified:  {Public: Whole},
	V3Corrupt:        {Public: Whole},
	V3Full:           {Public: Whole, HiddenBy: []string{V3Corrupt}},
	V3Filling:        {Public: Whole},

	UnitDown:         {Public: Summary},
	UnitChanging:     {Public: Summary, IsProgress: true, SendsNoAlert: true},
	UnitUnplaced:     {Public: Summary, Fault: UnitDown},
	UnitNoStandby:    {Public: Summary},
	UnitHealed:       {Public: Whole},
	UnitOutOfMemory:  {Public: Whole},
	UnitKeepsFailing: {Public: Summary},
	UnitNotDrained:   {Public: Summary},
	UnitNotReturned:  {Public: Summary},
	UnitEscapes:      {Public: Whole},
	UnitHasStore:     {Public: Whole},
	UnitNoNames:      {Public: Whole},
	UnitSlowStart:    {Public: Summary, Fault: UnitDown},
	UnitNoRules:      {Public: Whole},
	UnitOldNetwork:   {Public: Whole},
	UnitWarning:      {Public: Whole},
	JobFailed:        {Public: Whole},
	JobMissed:        {Public: Whole},
	RolloutFailed:    {Public: Summary},
	TemplateOutdated: {Public: Whole},
	TieBroken:        {Public: Whole},
	TieIgnored:       {Public: Whole},
	LeaseFragile:     {Public: Whole},
	LeaseMissing:     {Public: Whole},
	LeaseTooShort:    {Public: Whole},

	ReleaseRunning: {Public: Summary, IsAboutApplication: true, IsProgress: true, SendsNoAlert: true},
	ReleaseStuck:   {Public: Summary, IsAboutApplication: true},
	ReleaseFailed:  {Public: Summary, IsAboutApplication: true},

	UnitNoLease:     {Public: Summary, Fault: UnitDown},
	UnitNoImage:     {Public: Summary, Fault: UnitDown},
	UnitNoPath:      {Public: Summary, Fault: UnitDown},
	UnitNoSecret:    {Public: Summary, Fault: UnitDown},
	UnitNoPoint:     {Public: Summary, Fault: UnitDown},
	UnitCopying:     {Public: Summary, Fault: UnitDown},
	UnitUnconfined:  {Public: Summary, Fault: UnitDown},
	UnitUnsupported: {Public: Summary, Fault: UnitDown},
	UnitWaits:       {Public: Summary, Fault: UnitDown},
	DataMissing:     {Public: Whole, Fault: UnitDown, IsWrongData: true},
	DataReplaced:    {Public: Whole, Fault: UnitDown, IsWrongData: true},
	DataMoved:       {Public: Whole, Fault: UnitDown, IsWrongData: true},
	DataElsewhere:   {Public: Summary, Fault: UnitDown},
	DataUnreadable:  {Public: Summary, Fault: UnitDown},
	DataNotInPool:   {Public: Summary, Fault: UnitDown},
	DataUnwritable:  {Public: Summary, Fault: UnitDown},

	DataChanged:       {Public: Whole},
	DataFleeting:      {Public: Whole},
	DataKept:          {Public: Whole},
	PointInFuture:     {Public: Whole},
	WritesLost:        {Public: Whole},
	VolumeShared:      {Public: Whole},
	VolumeSplit:       {Public: Whole},
	VolumeUnreachable: {Public: Whole},
	VolumeStuck:       {Public: Whole, HiddenBy: []string{VolumeUnreachable}},
	VolumeNoFailover:  {Public: Whole},
	CopyBehind:        {Public: Whole, HiddenBy: []string{VolumeUnreachable, VolumeStuck}},
	CopiesMissing:     {Public: Whole, HiddenBy: []string{VolumeUnreachable, VolumeStuck, CopyBehind}},
	BackupOff:         {Public: Whole},
	BackupPartial:     {Public: Whole},
	BackupNoKey:       {Public: Whole},
	BackupNotWhole:    {Public: Whole},
	BackupOld:         {Public: Whole, HiddenBy: []string{BackupOff}},
	BackupFailed:      {Public: Whole},
	BackupTestFailed:  {Public: Whole, HiddenBy: []string{BackupOff, BackupIncomplete}},
	BackupIncomplete:  {Public: Whole, HiddenBy: []string{BackupOff}},
	BackupThinFailed:  {Public: Whole},
	BackupUnreachable: {Public: Whole},
	Drill:             {Public: Whole},
	BackupUntested:    {Public: Whole, HiddenBy: []string{BackupOff, BackupOld, BackupTestFailed, BackupIncomplete}},

	ServiceConflict:  {Public: Whole},
	ServiceNoBackend: {Public: Whole, IsUnanswered: true, HiddenBy: []string{ServiceConflict, HTTPSOff}},
	ServiceFailed:    {Public: Whole, HiddenBy: []string{ServiceConflict, HTTPSOff, ServiceNoBackend}},
	ServiceOpen:      {Public: Whole},
	SiteFailing: {
		Public:       Whole,
		IsUnanswered: true,
		HiddenBy:     []string{ServiceConflict, HTTPSOff, ServiceNoBackend, SiteStarting},
	},
	SiteRootError: {
		Public:       Whole,
		Fault:        SiteFailing,
		IsUnanswered: true,
		HiddenBy:     []string{ServiceConflict, HTTPSOff, ServiceNoBackend, SiteStarting},
	},
	SiteStarting:     {Public: Whole, IsProgress: true, IsUnanswered: true, SendsNoAlert: true},
	SiteUnreachable:  {Public: Whole},
	PortPublic:       {Public: Whole},
	AddressNoHolder:  {Public: Whole, HiddenBy: []string{AddressHeldTwice}},
	AddressHeldTwice: {Public: Whole, HiddenBy: []string{AddressNoHolder}},
	ProxyFailed:      {Public: Whole, HampersProxy: true, HiddenBy: []string{CannotServe}},
	HTTPSOff:         {Public: Whole, HiddenBy: []string{ServiceConflict}},
	CertificateMissing: {
		Public:             Whole,
		IsAboutCertificate: true,
		HiddenBy:           []string{ServiceConflict, HTTPSOff, CertificateRefused, CertificateInvalid},
	},
	CertificateInvalid: {
		Public:             Whole,
		IsAboutCertificate: true,
		HiddenBy:           []string{ServiceConflict, HTTPSOff, CertificateRefused, CertificateMissing},
	},
	CertificateRefused: {
		Public:             Whole,
		IsAboutCertificate: true,
		HiddenBy:           []string{ServiceConflict, HTTPSOff, CertificateInvalid, CertificateMissing, CertificateEnds},
	},
	CertificateEnds: {
		Public:             Whole,
		IsAboutCertificate: true,
		HiddenBy:           []string{ServiceConflict, HTTPSOff, CertificateInvalid, CertificateMissing, CertificateRefused},
	},

	VersionTooOld:     {Public: Whole},
	UpgradeRolledBack: {Public: Whole},
	RebootsHalted:     {Public: Whole},
	RebootNoSource:    {Public: Whole},
	OSUpdatesOff:      {Public: Whole},
	OSUpdatesPaused:   {Public: Whole},
	OSUpdateFailed:    {Public: Whole, HiddenBy: []string{OSUpdatesOff}},
	OSAwaitsReboot:    {Public: Whole},
	OSVersionBad:      {Public: Whole},
	OSVersionOld:      {Public: Whole},

	Test: {Public: Whole},
}
