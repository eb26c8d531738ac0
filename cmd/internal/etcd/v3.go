package etcd

import (
	"cmp"
	"fmt"
	"strconv"
	"time"

	"github.com/strakeproject/strake/kv/server"
)

type v3Flags struct {
	QuotaBackendBytes       int64  `placeholder:"N" help:"Size of keys and history that raises NOSPACE; default 2 GiB."`
	AutoCompactionMode      string `default:"periodic" help:"Unit of --auto-compaction-retention: periodic or revision."`
	AutoCompactionRetention string `placeholder:"AMOUNT" help:"History to keep: a duration, hours or revisions; default all."`
	MaxTxnOps               uint32 `default:"128" help:"Maximum number of operations in a transaction."`
	MaxConcurrentStreams    uint32 `placeholder:"N" help:"Maximum number of calls on one connection; default unlimited."`
	AuthTokenTTL            uint32 `name:"auth-token-ttl" default:"300" help:"Seconds that an unused token stays valid."`
	BcryptCost              int    `default:"10" help:"Cost of hashing a new password."`
	EnableGRPCGateway       bool   `name:"enable-grpc-gateway" default:"true" help:"Serve the API as JSON below /v3."`

	GRPCKeepaliveMinTime        duration `name:"grpc-keepalive-min-time" default:"5s" help:"Minimum time between the pings of a client."`
	GRPCKeepaliveInterval       duration `name:"grpc-keepalive-interval" default:"2h" help:"Time after which a silent client gets a ping."`
	GRPCKeepaliveTimeout        duration `name:"grpc-keepalive-timeout" default:"20s" help:"Time to wait for the answer to a ping."`
	WatchProgressNotifyInterval duration `default:"10m" help:"Time between progress notifications of an idle watch."`

	OldProgressInterval duration `name:"experimental-watch-progress-notify-interval" env:"ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL" hidden:""`
}

// A duration may also be a number of nanoseconds, as in the configuration files of etcd.
type duration time.Duration

func (d *duration) UnmarshalText(text []byte) error {
	parsed, err := time.ParseDuration(string(text))
	if n, notNumber := strconv.ParseInt(string(text), 10, 64); notNumber == nil {
		parsed, err = time.Duration(n), nil
	}
	*d = duration(parsed)
	return err
}

// apply copies the flags to a configuration.
func (f *v3Flags) apply(cfg *server.Config) error {
	store, api := &cfg.Member.V3, &cfg.V3
	store.QuotaBytes, store.MaxTxnOps = f.QuotaBackendBytes, int(f.MaxTxnOps)
	api.MaxStreams, api.NoGateway = f.MaxConcurrentStreams, !f.EnableGRPCGateway
	api.TokenTTL, api.BcryptCost = time.Duration(f.AuthTokenTTL)*time.Second, f.BcryptCost
	api.KeepaliveMinTime = time.Duration(f.GRPCKeepaliveMinTime)
	api.KeepaliveInterval, api.KeepaliveTimeout = time.Duration(f.GRPCKeepaliveInterval), time.Duration(f.GRPCKeepaliveTimeout)
	api.ProgressInterval = time.Duration(cmp.Or(f.OldProgressInterval, f.WatchProgressNotifyInterval))

	retention := cmp.Or(f.AutoCompactionRetention, "0")
	number, err := strconv.ParseInt(retention, 10, 64)
	switch mode := cmp.Or(f.AutoCompactionMode, "periodic"); {
	case mode == "revision":
		store.RetainRevisions = number
	case mode != "periodic":
		return fmt.Errorf("--auto-compaction-mode: %q is neither periodic nor revision", mode)
	case err == nil:
		store.Retention, err = time.ParseDuration(retention + "h")
	default:
		store.Retention, err = time.ParseDuration(retention)
	}
	if err != nil || store.Retention < 0 || store.RetainRevisions < 0 {
		return fmt.Errorf("--auto-compaction-retention: %q is not a valid amount for the mode %s", retention, f.AutoCompactionMode)
	}
	return nil
}
