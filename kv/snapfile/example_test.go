package snapfile_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/snapfile"
)

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func Example() {
	ctx, dir := context.Background(), must(os.MkdirTemp("", "member"))
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "etcd.db")

	old := must(mvcc.OpenLocal(ctx, "", mvcc.Config{}))
	defer old.Close()
	must(old.Put(ctx, mvcc.Put{Key: []byte("color"), Value: []byte("red")}))
	must(0, old.Export(ctx, func(d mvcc.Dump) error {
		f := must(snapfile.Create(dir, d))
		defer f.Close()
		return os.WriteFile(path, must(io.ReadAll(f)), 0o600)
	}))

	err := snapfile.Read(path, snapfile.Options{}, func(d mvcc.Dump) error {
		return member.RestoreV3(ctx, d, member.Config{DataDir: dir})
	})
	m := must(member.Open(ctx, member.Config{DataDir: dir}))
	defer m.Close(ctx)
	found := must(m.V3().Range(ctx, mvcc.Range{Span: mvcc.Key("color")})).KeyValues[0]
	fmt.Println(string(found.Value), found.ModRevision, err)
	// Output: red 2 <nil>
}
