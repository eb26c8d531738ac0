package member_test

import (
	"errors"
	"testing"

	"github.com/strakeproject/strake/kv/member"
)

func TestStopEndsTheMember(t *testing.T) {
	m, err := member.Open(t.Context(), member.Config{Name: "one", DataDir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	if err := m.RemoveMember(t.Context(), 1); !errors.Is(err, member.ErrMemberNotFound) {
		t.Errorf("remove an unknown member: got %v, want ErrMemberNotFound", err)
	}
	err = m.Stop(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-m.Done():
	default:
		t.Error("the member runs after Stop")
	}
}
