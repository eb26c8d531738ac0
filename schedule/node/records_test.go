//go:build linux

package node_test

import (
	"context"
	"errors"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// laterVersion is a store in which a later version adds a field to each record as soon as it is created.
// It fails the test if a write drops one.
type laterVersion struct {
	kv.Store
	t       *testing.T
	changes int
}

// recordStart matches the beginning of each record, and of the records in lists.
var recordStart = regexp.MustCompile(`(^|\[)\{"`)

const laterField = `"Later":[1]`

func extend(value string) string { return recordStart.ReplaceAllString(value, `$1{`+laterField+`,"`) }

func (s *laterVersion) Create(ctx context.Context, key, value string, o kv.CreateOptions) (kv.Event, error) {
	return s.Store.Create(ctx, key, extend(value), o)
}

func (s *laterVersion) Set(ctx context.Context, key, value string, o kv.SetOptions) (kv.Event, error) {
	return s.Store.Set(ctx, key, extend(value), o)
}

func (s *laterVersion) Update(ctx context.Context, key, value string, o kv.UpdateOptions) (kv.Event, error) {
	return s.check(s.Store.Update(ctx, key, value, o))
}

func (s *laterVersion) CompareAndSwap(ctx context.Context, key, value string, c kv.Condition, o kv.UpdateOptions) (kv.Event, error) {
	return s.check(s.Store.CompareAndSwap(ctx, key, value, c, o))
}

func (s *laterVersion) check(ev kv.Event, err error) (kv.Event, error) {
	if err == nil && strings.Contains(ev.PrevNode.Value, laterField) {
		if s.changes++; strings.Count(ev.Node.Value, laterField) != strings.Count(ev.PrevNode.Value, laterField) {
			s.t.Errorf("%s was %s\nand is %s", ev.Node.Key, ev.PrevNode.Value, ev.Node.Value)
		}
	}
	return ev, err
}

func container(image string, more ...unit.Option) *unit.File {
	return must(unit.NewFile(append(more, unit.Option{Section: "Container", Name: "Image", Value: image}, unit.Option{Section: "Container", Name: "Volume", Value: "rows:/rows"})))
}

func TestSharedRecordsKeepTheFieldsOfALaterVersion(t *testing.T) {
	ctx, base := t.Context(), memory.New()
	defer base.Close()
	store := &laterVersion{Store: base, t: t}
	changed := func(what string, err error) {
		if must(0, err); store.changes == 0 {
			t.Errorf("%s has changed no record", what)
		}
		store.changes = 0
	}
	addr := netip.MustParseAddr("192.0.2.1")

	id := must(trust.Create(ctx, t.TempDir(), store, trust.Machine{Name: "m1", ID: "m1", Addr: addr}, "secret"))
	_, err := id.NewToken(ctx, store, time.Hour)
	changed("a token", err)

	authority := must(auth.Open(ctx, auth.Config{Store: store}))
	defer authority.Close()
	_, _, err = authority.PutUser(ctx, auth.UserChange{Name: "root", Password: "secret"})
	changed("authentication", errors.Join(err, authority.Enable(ctx)))

	semaphore := must(reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store}))
	changed("a reboot", errors.Join(semaphore.Lock(ctx, "m1"), semaphore.Unlock(ctx, "m1")))

	must(base.Set(ctx, overlay.DefaultPrefix+"/config", `{"Network": "10.1.0.0/16"}`, kv.SetOptions{}))
	subnet := netip.MustParsePrefix("10.1.5.0/24")
	must(0, overlay.Reserve(ctx, store, "", subnet, addr))
	changed("a reservation", overlay.Reserve(ctx, store, "", subnet, addr))

	const name = "db.container"
	reg := recordstore.New(store, recordstore.Config{})
	must(0, reg.CreateUnit(ctx, name, container("db:1"), record.Launched))
	changed("a new file", reg.ReplaceUnit(ctx, name, container("db:2"), record.Launched))
	must(0, reg.RollOut(ctx, name, container("db:3")))
	rollout := *must(reg.Unit(ctx, name)).Rollout
	rollout.State = record.RolloutUpdating
	changed("a rollout", reg.SetRollout(ctx, rollout))
	changed("a swap", reg.SwapFile(ctx, name, rollout.Old, rollout.New))
	must(0, reg.RecordVolumes(ctx, must(reg.Layout(ctx)), name, "m1"))
	changed("a forgotten volume", reg.ForgetVolume(ctx, "rows", "m1"))
}

func TestANewOptionIsRefusedBesideAnOldMachine(t *testing.T) {
	ctx, store := t.Context(), memory.New()
	defer store.Close()
	reg := recordstore.New(store, recordstore.Config{})
	must(reg.Join(ctx, record.Machine{ID: "new"}, "", time.Hour))
	must(store.Set(ctx, recordstore.DefaultPrefix+"machines/old/object", `{"ID":"old","Identity":"old"}`, kv.SetOptions{}))
	must(0, reg.CreateUnit(ctx, "db.container", container("db"), record.Launched))
	must(0, reg.RollOut(ctx, "db.container", container("db:2")))
	untied := container("db", unit.Option{Section: "X-Fleet", Name: "Untie", Value: "rows"})
	public := (*registry.Registry)(reg)
	for what, err := range map[string]error{
		"create":   public.CreateUnit(ctx, "other.container", untied, record.Launched),
		"replace":  public.ReplaceUnit(ctx, "db.container", untied, record.Launched),
		"roll out": public.RollOut(ctx, "db.container", untied),
	} {
		if _, invalid := errors.AsType[*record.InvalidError](err); !invalid || !strings.Contains(err.Error(), "Untie needs cluster level 7") {
			t.Errorf("%s: got %v, want a refusal", what, err)
		}
	}
	if !must(reg.Unit(ctx, "db.container")).RollingOut() {
		t.Error("a refusal has ended the rollout")
	}
	must(reg.Join(ctx, record.Machine{ID: "old", Identity: "old"}, "", time.Hour))
	must(0, public.RollOut(ctx, "db.container", untied))
}
