package salvage_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/kv/internal/salvage"
)

func TestOnlyKeysOutsideOfTheDamageAreSpared(t *testing.T) {
	for _, c := range []struct {
		damaged          string // the first file with this pattern
		sparesA, sparesB bool
	}{
		{"LOCK", true, true},
		{"*" + salvage.TableSuffix, false, true},
		{"MANIFEST-*", false, false},
	} {
		dir := t.TempDir()
		options := func() *pebble.Options {
			return &pebble.Options{FS: vfs.Default, FormatMajorVersion: pebble.FormatNewest, DisableAutomaticCompactions: true}
		}
		db, err := pebble.Open(dir, options())
		if err != nil {
			t.Fatal(err)
		}
		for _, key := range []string{"a", "b"} { // each gets a table
			err = errors.Join(err, db.Set([]byte(key), nil, pebble.NoSync), db.Flush())
		}
		files, globErr := filepath.Glob(filepath.Join(dir, c.damaged))
		if err := errors.Join(err, globErr, db.Close(), os.WriteFile(files[0], []byte("damaged by a bad disk"), 0o600)); err != nil {
			t.Fatal(err)
		}

		damage, err := salvage.Read(t.Context(), dir, options(), func(salvage.Record) error { return nil })
		sparesA, sparesB := damage.Spares([]byte("a")), damage.Spares([]byte("b"))
		if err != nil || sparesA != c.sparesA || sparesB != c.sparesB {
			t.Errorf("%+v: got %v and %v from %+v, %v", c, sparesA, sparesB, damage, err)
		}
	}
}
