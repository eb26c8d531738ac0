// Package level names the cluster levels that several capabilities ask for. kv.MaxLevel lists all levels.
package level

import "fmt"

const (
	// Base is the level of version 0.4.0, the oldest one that this version runs beside. A node starts only its store
	// below it, so the other parts need not ask for it.
	Base = 6
	// SafeDefaults is the first level at which all machines know the options and records of version 0.5.0.
	SafeDefaults = 7
	// Releases is the first level at which each engine carries out the releases of applications.
	Releases = 7
	// StandIns is the first level at which each agent runs stand-ins, and reroutes a unit without a restart.
	StandIns = 7
	// Schedules is the first level at which each agent runs the timer that comes from Schedule= as it should.
	Schedules = 7
	// DefaultCopies is the first level at which each holder keeps a default copy from filling its disk.
	DefaultCopies = 8
	// VolumeMounts is the first level at which no machine can go back to a version that needs links to the pool.
	VolumeMounts = 8
)

// CheckReleases returns an error with the next step if a cluster is below Releases.
func CheckReleases(clusterLevel int) error {
	if clusterLevel >= Releases {
		return nil
	}
	return fmt.Errorf("releases need cluster level %d, and the cluster has %d: upgrade all machines first", Releases, clusterLevel)
}

// CheckBase returns an error with the next step if a cluster is below Base.
func CheckBase(clusterLevel int) error {
	if clusterLevel >= Base {
		return nil
	}
	return fmt.Errorf("the cluster has level %d, and this version needs level %d: upgrade all machines to version 0.4.0 first", clusterLevel, Base)
}
