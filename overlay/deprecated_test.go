package overlay_test

import (
	"errors"
	"net/netip"
	"reflect"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/overlay"
)

func TestARegistryReleasesOnlyUnchangedLeases(t *testing.T) {
	ctx, store := t.Context(), newStore(t)
	const text = `{"Network": "10.1.0.0/16"}`
	_, err := store.Set(ctx, overlay.DefaultPrefix+"/config", text, kv.SetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	r := overlay.NewRegistry(store, overlay.RegistryOptions{})
	cfg, err := r.Config(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := overlay.ParseConfig([]byte(text)); !reflect.DeepEqual(got, cfg) {
		t.Errorf("ParseConfig: got %+v, %v, want %+v", got, err, cfg)
	}
	err = overlay.Reserve(ctx, store, "", netip.MustParsePrefix("10.1.1.0/24"), netip.MustParseAddr("192.0.2.2"))
	if err != nil {
		t.Fatal(err)
	}
	attrs := overlay.Attributes{PublicIP: netip.MustParseAddr("192.0.2.1")}
	outdated, err := r.Acquire(ctx, cfg, attrs, netip.Prefix{})
	if err != nil {
		t.Fatal(err)
	}
	renewed, err := r.Renew(ctx, outdated, attrs)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Release(ctx, outdated); !errors.Is(err, overlay.ErrLeaseLost) {
		t.Errorf("release an outdated lease: got %v, want ErrLeaseLost", err)
	}
	leases, err := r.Leases(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range append(leases, renewed) { // the lease comes twice
		if err := r.Release(ctx, l); err != nil {
			t.Error(err)
		}
	}
	if got, err := r.Leases(ctx); len(got) != 1 || !got[0].Reservation() {
		t.Errorf("got %v, %v, want only the reservation", got, err)
	}
}

func TestAllocConfiguresItsMTUAndAcceptsPeers(t *testing.T) {
	ctx, a, l := t.Context(), overlay.Alloc{MTU: 1400}, overlay.Lease{}
	mtu, err := a.Configure(ctx, l)
	if err = errors.Join(err, a.SetPeers(ctx, nil), a.AddPeer(ctx, l), a.RemovePeer(ctx, l)); err != nil || mtu != 1400 {
		t.Errorf("got %d, %v, want 1400", mtu, err)
	}
}
