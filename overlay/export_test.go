package overlay

import (
	"log/slog"

	"github.com/strakeproject/strake/kv"
)

// Registry and the functions below give the tests access to the leases in the store.
type Registry = registry

func NewRegistry(store kv.Store, rand func(int) int, log *slog.Logger) *Registry {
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
	ParseNetworkConfig = parseNetworkConfig
)
