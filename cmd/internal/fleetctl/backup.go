package fleetctl

import "context"

type backupCmd struct {
	Test bool `help:"Read all files, and test the restore."`
}

// Run waits for the backups.
func (c *backupCmd) Run(ctx context.Context, a *app) error {
	if err := a.connect(ctx); err != nil {
		return err
	}
	backUp, result := a.api.BackupChanges, "The store and the volumes have a backup."
	if c.Test {
		backUp, result = a.api.BackupNow, "The store and the volumes have a backup, and its restore is tested."
	}
	if err := backUp(ctx, func(step string) { a.note("%s", step) }); err != nil {
		return withoutStatus(err)
	}
	a.say("%s", result)
	return nil
}
