//go:build linux

package node_test

import (
	"context"
	"encoding/base64"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit/bundle"
)

// BenchmarkVersions stores 40 small units, and 1,500 versions of one with a file of 0.9 MB. It reports the
// costs after the first and the last version, each when the node has come to rest.
//
//	go test ./schedule/node -run - -bench Versions -benchtime 1x -timeout 1h
func BenchmarkVersions(b *testing.B) {
	ctx := b.Context()
	cfg := node.Config{Dir: b.TempDir(), Self: trust.Machine{Name: "a", ID: "a", Addr: netip.MustParseAddr("127.9.9.9")}, Ports: node.Ports{Client: 13379, Peer: 13380, API: 13381}}
	n := must(node.Open(ctx, cfg))
	defer n.Close(context.Background())
	check(n.Ready(ctx))
	random := rand.NewChaCha8([32]byte{})
	store := func(name string, size int) {
		data := make([]byte, size*3/4)
		must(random.Read(data))
		dir := fstest.MapFS{name: {Data: []byte("[Container]\nImage=x\nVolume=./site:/www:ro\n")}, "site/app.js": {Data: base64.StdEncoding.AppendEncode(nil, data)}}
		check(n.Fleet().PutUnit(ctx, api.NewUnit(name, must(bundle.ReadFile(dir, name)), record.Inactive)))
	}
	measure := func(when string, idle time.Duration) {
		time.Sleep(idle)
		debug.FreeOSMemory() // as the daemon does each minute
		var disk, resident int64
		check(filepath.WalkDir(cfg.Dir, func(_ string, e fs.DirEntry, _ error) error {
			if info, err := e.Info(); err == nil { // the store deletes files
				disk += info.Size()
			}
			return nil
		}))
		_, rest, _ := strings.Cut(string(must(os.ReadFile("/proc/self/status"))), "VmRSS:")
		must(fmt.Sscan(rest, &resident))
		client := must(node.Connect(cfg))
		defer client.Close()
		var times []time.Duration
		for range 9 {
			begin := time.Now()
			check(must(client.Status(ctx)).StoreErr)
			times = append(times, time.Since(begin))
		}
		slices.Sort(times)
		b.ReportMetric(float64(disk)/1e6, when+"-disk-MB")
		b.ReportMetric(float64(resident)*1024/1e6, when+"-resident-MB")
		b.ReportMetric(times[4].Seconds()*1e3, when+"-status-ms")
	}
	for i := range 40 {
		store(fmt.Sprintf("small%d.container", i), 100)
	}
	store("site.container", 900e3)
	measure("first", 3*time.Minute)
	for range 1499 {
		store("site.container", 900e3)
	}
	measure("last", 22*time.Minute) // the log shrinks after a whole quiet FlushInterval
}
