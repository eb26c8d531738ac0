package sweep_test

import (
	"testing"

	"github.com/strakeproject/strake/internal/testing/sweep"
)

func TestTheSampleHasEachRowAndColumn(t *testing.T) {
	for setting, want := range map[string]string{"": "a1 b2 c1 ", "all": "a1 a2 b1 b2 c1 c2 "} {
		t.Setenv("STRAKE_SWEEP", setting)
		got := ""
		for row, column := range sweep.Pairs([]string{"a", "b", "c"}, []string{"1", "2"}) {
			got += row + column + " "
		}
		if got != want {
			t.Errorf("STRAKE_SWEEP=%s: got %s, want %s", setting, got, want)
		}
	}
}
