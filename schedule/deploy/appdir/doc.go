// Package appdir reads the directory of an application as "fleetctl apply" does: unit files, a Compose file, or both.
// Give the result to [deploy.NewPlan]. A program without Compose files is smaller with [deploy.ReadDir].
package appdir
