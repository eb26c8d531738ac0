package fleetctl

import "context"

type backupCmd struct{}

// Run waits for the backups and their tests.
func (*backupCmd) Run(ctx context.Context, a *app) error {
	if err := a.connect(ctx); err != nil {
		return err
	}
	if err := a.api.BackupNow(ctx, func(step string) { a.note("%s", step) }); err != nil {
		return withoutStatus(err)
	}
	a.say("The store and the volumes have a backup, and its restore is tested.")
	return nil
}
