package unit

import "context"

// Deploys tells a Runner which Load is a deploy. A Runner refuses some files only then: a refusal fails a deploy, but
// would keep a unit down after a rollback, a restore or a reboot.
type Deploys interface {
	// Deployed returns the file that a user is deploying to a unit, or nil.
	Deployed(ctx context.Context, name string) *File
}
