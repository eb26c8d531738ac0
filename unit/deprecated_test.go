package unit_test

import (
	"testing"

	"github.com/strakeproject/strake/unit"
)

func TestParseCounterRefusesBuiltInResources(t *testing.T) {
	if name, n, err := unit.ParseCounter("gpu=2"); name != "gpu" || n != 2 {
		t.Errorf("gpu=2: got %q, %d, %v", name, n, err)
	}
	if _, _, err := unit.ParseCounter("cpu=2"); err == nil {
		t.Error("cpu=2: got no error")
	}
}
