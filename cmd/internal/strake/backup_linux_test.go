package strake

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
)

func TestBackupOffSaysWhatNowHolds(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	n, err := node.Open(ctx, node.Config{Dir: t.TempDir(), Self: trust.Machine{Addr: netip.MustParseAddr("127.0.28.1")}})
	check(err)
	defer n.Close(ctx)
	check(n.Ready(ctx))

	out, err := os.Create(filepath.Join(t.TempDir(), "stdout"))
	check(err)
	defer out.Close()
	stdout := os.Stdout
	os.Stdout = out
	err = backupCmd{Off: true}.Run(ctx, n.Client)
	os.Stdout = stdout
	check(err)

	got, err := os.ReadFile(out.Name())
	check(err)
	for _, want := range []string{"no more backups", "old backups stay"} {
		if !strings.Contains(string(got), want) {
			t.Errorf("got %q, want it to contain %q", got, want)
		}
	}
}
