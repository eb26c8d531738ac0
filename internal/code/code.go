// Package code has the values of record.FindingCode. A released code never changes its meaning. Each code has
// a row in docs/findings.md.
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

// Units. See also hold.go.
const (
	UnitDown         = "unit-down"
	UnitChanging     = "unit-changing"
	UnitUnplaced     = "unit-unplaced"
	UnitNoStandby    = "unit-no-standby"
	UnitHealed       = "unit-healed"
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
	RolloutFailed    = "rollout-failed"
	TemplateOutdated = "template-outdated"
	TieBroken        = "tie-broken"
	TieIgnored       = "tie-ignored"
	LeaseFragile     = "lease-fragile"
	LeaseMissing     = "lease-missing"
	LeaseTooShort    = "lease-too-short"
)

// Data.
const (
	DataChanged       = "data-changed"
	DataInMemory      = "data-in-memory"
	DataFleeting      = "data-fleeting"
	DataKept          = "data-kept"
	PointInFuture     = "point-in-future"
	WritesLost        = "writes-lost"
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
