package schedule_test

import (
	"testing"

	"github.com/strakeproject/strake/schedule"
)

func TestParseExprReturnsACondition(t *testing.T) {
	e, err := schedule.ParseExpr("disk=ssd")
	if err != nil {
		t.Fatal(err)
	}
	for disk, want := range map[string]bool{"ssd": true, "hdd": false} {
		if got := e.Matches(map[string]string{"disk": disk}); got != want {
			t.Errorf("disk=%s: got %v, want %v", disk, got, want)
		}
	}
}
