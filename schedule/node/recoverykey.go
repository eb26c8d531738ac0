//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/strakeproject/strake/schedule/record"
)

// ErrKeyNotFetched means that no user has the key that opens the backups. Call [Client.WriteRecoveryKey], and retry.
var ErrKeyNotFetched = errors.New(`no backup can be restored without the recovery key. First run "strake recovery-key >key", and keep that file outside the cluster`)

// keyNoteLimit is short, because the recovery from a lost quorum needs the key, too.
const keyNoteLimit = 5 * time.Second

// WriteRecoveryKey writes the key that opens the backups of the cluster, as one line. The caller must keep the key
// outside the cluster. The cluster notes the call, see [Client.EnableBackups]. Without a quorum it notes nothing,
// and Config.Progress says so.
func (c *Client) WriteRecoveryKey(ctx context.Context, w io.Writer) error {
	if _, err := fmt.Fprintln(w, c.id.Secret()); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, keyNoteLimit)
	defer cancel()
	if err := c.registry.UpdateRepository(ctx, func(r *record.Repository) { r.KeyFetched = true }); err != nil {
		c.cfg.Progress("The key is complete, but the cluster cannot note that you have it: " + err.Error())
	}
	return nil
}
