//go:build linux

package transfer

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/strakeproject/strake/unit"
)

func TestAVolumeArrivesUnderAnotherName(t *testing.T) {
	p := Pooled{Copier: &Copier{}}
	from, to, dir := unit.Volume{Name: t.TempDir()}, unit.Volume{Name: "staging_data", Source: "data.volume"}, t.TempDir()
	var stream bytes.Buffer
	receive := func(ctx context.Context, dir string) error { return p.ReceiveVolume(ctx, &stream, dir, from.Name) }
	err := errors.Join(os.WriteFile(from.Name+"/rows", []byte("1"), 0o600), p.SendVolume(t.Context(), &stream, "", from))
	whole := bytes.Clone(stream.Bytes())
	stream.Truncate(len(whole) - 10)
	if err != nil || p.FillAs(t.Context(), dir, from.Name, to, receive) == nil {
		t.Fatalf("got %v from the source, or no error for a cut stream", err)
	}
	stream = *bytes.NewBuffer(whole)
	if err := p.FillAs(t.Context(), dir, from.Name, to, receive); err != nil {
		t.Fatal(err)
	}
	rows, _ := os.ReadFile(filepath.Join(dir, to.Name, dataName, "rows"))
	description, _ := os.ReadFile(filepath.Join(dir, to.Name, manifestName))
	entries, _ := os.ReadDir(dir)
	if string(rows) != "1" || len(entries) != 1 || !bytes.Contains(description, []byte(to.Source)) || bytes.Contains(description, []byte(from.Name)) {
		t.Errorf("got the rows %q, the entries %v and the manifest %s", rows, entries, description)
	}
}
