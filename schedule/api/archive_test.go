package api_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
)

// shelf has one volume. After it has written or read that, it fails with err.
type shelf struct {
	data []byte
	err  error
}

func (s *shelf) ExportVolume(_ context.Context, _, _ string, w io.Writer) error {
	_, err := w.Write(s.data)
	return errors.Join(err, s.err)
}

func (s *shelf) ImportVolume(_ context.Context, name, machine string, r io.Reader) (_ string, err error) {
	s.data, err = io.ReadAll(r)
	return name + " on " + machine, errors.Join(err, s.err)
}

func TestAnArchiveHasAnySizeAndFailsWithItsReason(t *testing.T) {
	for _, size := range []int{10, 2 * api.MaxBodyBytes} {
		for _, failure := range []error{nil, errors.New("the disk\nis gone")} {
			c := connect(t, recordstore.New(openStore(t), recordstore.Config{}), api.ServerConfig{Backend: backend.Sources{Archives: &shelf{err: failure}}})
			data, out := bytes.Repeat([]byte("x"), size), new(bytes.Buffer)
			kept, importErr := c.ImportVolume(t.Context(), "/a b", "m1", bytes.NewReader(data))
			exportErr := c.ExportVolume(t.Context(), "/a b", "m1", out)
			for _, err := range []error{importErr, exportErr} {
				if (err == nil) != (failure == nil) || err != nil && !strings.Contains(err.Error(), "volume /a b: the disk\nis gone") {
					t.Errorf("%d bytes: got %v, want %v", size, err, failure)
				}
			}
			if failure == nil && (kept != "/a b on m1" || !bytes.Equal(out.Bytes(), data)) {
				t.Errorf("got %q and %d bytes, want %d", kept, out.Len(), size)
			}
		}
	}
}
