//go:build linux

package systemtest_test

import (
	"context"
	"regexp"
	"sync"

	"golang.org/x/crypto/bcrypt"

	"github.com/strakeproject/strake/kv"
)

// cheapPasswords is a store whose password hashes are quick to check. All data directories of a
// release have the same hashes, and each check of such a hash takes 60 ms.
type cheapPasswords struct{ kv.Store }

func (s cheapPasswords) Get(ctx context.Context, key string, opts kv.GetOptions) (kv.Event, error) {
	ev, err := s.Store.Get(ctx, key, opts)
	ev.Node.Value = bcryptHash.ReplaceAllStringFunc(ev.Node.Value, cheapHash)
	return ev, err
}

var bcryptHash = regexp.MustCompile(`\$2a\$\d\d\$[./A-Za-z0-9]{53}`)

// cheapHashes has the results of cheapHash, by stored hash.
var cheapHashes sync.Map

// cheapHash checks a stored hash once, and returns a hash of the same password at the lowest cost.
// A damaged hash stays as it is, so the login still fails.
func cheapHash(stored string) string {
	if cheap, isKnown := cheapHashes.Load(stored); isKnown {
		return cheap.(string)
	}
	for _, password := range []string{"secret", "app"} {
		if bcrypt.CompareHashAndPassword([]byte(stored), []byte(password)) == nil {
			cheap := string(must(bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)))
			cheapHashes.Store(stored, cheap)
			return cheap
		}
	}
	return stored
}
