//go:build linux

package machines_test

import "testing"

func TestOneCommandUndoesAMigrationThatHasDroppedAColumn(t *testing.T) {
	s := bootPools(t, 1, quickCopies)
	const (
		sql          = "podman exec shop-db-1 psql -At -c "
		acknowledged = "journalctl -o cat -u shop-web | grep ^acknowledged | sort -u"
		hasAllRows   = sql + `"SELECT 'acknowledged ' || id FROM orders WHERE address = 'Main Street'" | sort | comm -13 - before | wc -l`
	)
	transcript(t, s.unpack("undo.txtar"), `
$ chmod -R a+rX shop passwd && ./strake up && fleetctl apply shop && cp -r shop old
$ eventually `+acknowledged+`
^acknowledged 10$
$ cat bad.sql >>shop/schema.sql && echo '# the second version' >>shop/web.sh && `+acknowledged+` >before
$ ! fleetctl apply shop >failure 2>&1 && cat failure
relation "customers" does not exist
^  fleetctl rollback shop 1 --data$
$ ! `+sql+`'SELECT address FROM orders'
column "address" does not exist
$ ! fleetctl apply shop >second 2>&1 && tail -1 second
^  fleetctl rollback shop 3 --data$
$ strake status; fleetctl volume points shop_rows
If it has damaged the data, .*fleetctl rollback shop 3 --data
before-update\s+m1\s+fleetctl volume undo shop_rows --kept \w+\s+update of shop-migrate.container,shop-web.container\s+\S.*$
$ ! echo no | $(tail -1 failure) && ! $(tail -1 failure) </dev/null && ! `+sql+`'SELECT address FROM orders'
^nothing has changed. To go on, add --yes$
$ echo yes | $(tail -1 failure)
^Volume shop_rows has the data from
$ `+hasAllRows+` && fleetctl apply old --name shop
^0$
^Nothing to change$
$ eventually strake status
keeps unused data

# The same migration without its second statement passes the trial.
$ sed -i '/customers/d' shop/schema.sql && `+sql+`"SELECT 'acknowledged ' || id FROM orders" | sort >before && fleetctl apply shop
$ fleetctl volume undo --yes shop_rows && `+hasAllRows+` && fleetctl apply old --name shop
^0$
^Nothing to change$`)
}
