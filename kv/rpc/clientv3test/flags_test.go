package clientv3test

import (
	"flag"
	"os"
	"strings"
	"testing"

	"go.etcd.io/etcd/server/v3/embed"
)

func TestTheManualHasEachFlagOfEtcd(t *testing.T) {
	page := string(must(os.ReadFile("../../../docs/etcd.md")))
	flags := flag.NewFlagSet("etcd", flag.ContinueOnError)
	embed.NewConfig().AddFlags(flags)
	names := []string{"config-file", "discovery-fallback", "initial-cluster-state", "v2-deprecation", "version"} // of package etcdmain
	flags.VisitAll(func(f *flag.Flag) { names = append(names, f.Name) })
	for _, name := range names {
		if !strings.Contains(page, "`--"+name+"`") {
			t.Errorf("docs/etcd.md lacks --%s", name)
		}
	}
}
