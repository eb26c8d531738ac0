package network_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/strakeproject/strake/cloudconfig/network"
)

func TestKindsAreFormats(t *testing.T) {
	if got := network.Kinds(); !slices.Contains(got, network.Debian) {
		t.Errorf("got %v, want a list with debian", got)
	}
	if _, err := network.Convert(network.Kind("other"), nil); !errors.Is(err, network.ErrKind) {
		t.Errorf("unknown kind: got %v, want ErrKind", err)
	}
}
