package usage_test

import (
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/usage"
)

func TestTheSumOfRequestsAlignsTheMinutes(t *testing.T) {
	noon := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	earlier := usage.Requests{Last: noon, Total: []int64{1, 2}, Errors: []int64{0, 1}}
	later := usage.Requests{Last: noon.Add(time.Minute), Total: []int64{10, 20}, Errors: []int64{5, 0}}
	forgotten := usage.Requests{Last: noon.Add(-time.Hour), Total: []int64{100}, Errors: []int64{100}}

	got := usage.Requests{}.Add(earlier).Add(later).Add(forgotten)
	want := usage.Requests{
		Last:   later.Last,
		Total:  append(make([]int64, 57), 1, 12, 20),
		Errors: append(make([]int64, 57), 0, 6, 0),
	}
	if !got.Last.Equal(want.Last) || !slices.Equal(got.Total, want.Total) || !slices.Equal(got.Errors, want.Errors) {
		t.Errorf("got %v, want %v", got, want)
	}
}
