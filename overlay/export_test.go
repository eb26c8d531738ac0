package overlay

import (
	"log/slog"

	"github.com/strakeproject/strake/kv"
)

// LeaseTable gives the tests access to the leases in the store.
func LeaseTable(store kv.Store, rand func(int) int, log *slog.Logger) *registry {
	n, err := New(Config{
		Store: store, PublicIP: toAddr(0), Rand: rand, Logger: log,
		Backend: func(NetworkConfig) (Backend, error) { return Alloc{}, nil },
	})
	if err != nil {
		panic(err)
	}
	return n.registry
}

var (
	LeaseKey           = leaseKey
	ParseLeaseKey      = parseLeaseKey
	ParseNetworkConfig = ParseConfig
)
