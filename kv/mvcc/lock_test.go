package mvcc_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/mvcc"
)

func putIf(ctx context.Context, s *mvcc.Store, held mvcc.Compare, value string) (bool, error) {
	put := mvcc.Op{Put: &mvcc.Put{Key: []byte("sum"), Value: []byte(value)}}
	result, err := s.Txn(ctx, mvcc.Txn{If: []mvcc.Compare{held}, Then: []mvcc.Op{put}})
	return result.Succeeded, err
}

func TestHoldersOfALockTakeTurnsAndLeaveNothing(t *testing.T) {
	ctx := t.Context()
	s := must(mvcc.OpenLocal(ctx, "", mvcc.Config{}))
	defer s.Close()
	must(s.Put(ctx, mvcc.Put{Key: []byte("sum"), Value: []byte("0")}))
	read := func() string { return string(must(s.Range(ctx, mvcc.Range{Span: mvcc.Key("sum")})).KeyValues[0].Value) }
	var holders sync.WaitGroup
	for range 20 {
		holders.Go(func() {
			err := s.Lock(ctx, "lock", kv.LockOptions{}, func(ctx context.Context, held mvcc.Compare) error {
				_, err := putIf(ctx, s.Store, held, fmt.Sprint(must(strconv.Atoi(read()))+1))
				return err
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
	holders.Wait()
	keys := must(s.Range(ctx, mvcc.Range{Span: mvcc.Prefix("lock")})).Count
	if got := fmt.Sprint(read(), " ", keys, " ", len(must(s.Leases(ctx)))); got != "20 0 0" {
		t.Errorf("got the sum, the keys of the lock and the leases %s, want 20 0 0", got)
	}
}

func TestALostLockGuardsItsTransactionAndEndsItsContext(t *testing.T) {
	ctx := t.Context()
	s := must(mvcc.OpenLocal(ctx, "", mvcc.Config{}))
	defer s.Close()
	err := s.Lock(ctx, "lock", kv.LockOptions{TTL: 2 * time.Second}, func(first context.Context, held mvcc.Compare) error {
		impatient, cancel := context.WithTimeout(ctx, 3*time.Second) // longer than the TTL
		defer cancel()
		err := s.Lock(impatient, "lock", kv.LockOptions{}, func(context.Context, mvcc.Compare) error { return nil })
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "another holder") {
			t.Errorf("a second holder: got %v, want a timeout with its reason", err)
		}

		must(s.Revoke(ctx, must(s.Leases(ctx))[0].ID))
		err = s.Lock(ctx, "lock", kv.LockOptions{}, func(ctx context.Context, next mvcc.Compare) error {
			if old, new := must(putIf(ctx, s.Store, held, "old")), must(putIf(ctx, s.Store, next, "new")); old || !new || next.Number <= held.Number {
				t.Errorf("got the results %v and %v with the tokens %d and %d, want only the second write", old, new, held.Number, next.Number)
			}
			return nil
		})
		<-first.Done()
		return err
	})
	if !errors.Is(err, kv.ErrLockLost) {
		t.Errorf("got %v, want ErrLockLost", err)
	}
}
