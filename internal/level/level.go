// Package level names the cluster levels that several capabilities ask for. kv.MaxLevel lists all levels.
// It also lets a version change a record that has fields of a later one.
package level

import "fmt"

const (
	// Base is the level of version 0.5.0, the oldest one that this version runs beside. A node starts only its store
	// below it. So only the parts that also run in fleetd, beside fleet 1.0, ask for it.
	Base = 7
	// DefaultCopies is the first level at which each holder keeps a default copy from filling its disk.
	DefaultCopies = 8
	// VolumeMounts is the first level at which no machine can go back to a version that needs links to the pool.
	VolumeMounts = 8
)

// CheckBase returns an error with the next step if a cluster is below Base.
func CheckBase(clusterLevel int) error {
	if clusterLevel >= Base {
		return nil
	}
	return fmt.Errorf("the cluster has level %d, and this version needs level %d: upgrade all machines to version 0.5.0 first", clusterLevel, Base)
}
