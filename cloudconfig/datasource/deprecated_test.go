//go:build unix

package datasource_test

import (
	"errors"
	"testing"

	"github.com/strakeproject/strake/cloudconfig/datasource"
)

func TestVmtoolsdPassesTheKeyToTheProgram(t *testing.T) {
	var info datasource.GuestInfo = datasource.Vmtoolsd{Path: "echo"}
	got, err := info.Get(t.Context(), "guestinfo.hostname")
	if want := "--cmd info-get guestinfo.hostname"; got != want {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}

func TestErrNeverMatchesErrPermanent(t *testing.T) {
	if !errors.Is(datasource.ErrPermanent, datasource.ErrNever) {
		t.Error("got two different errors, want one")
	}
}
