package httpapi_test

import (
	"slices"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/httpapi"
)

func TestOldMemberErrorsMatchTheirSuccessors(t *testing.T) {
	got := []error{httpapi.ErrMemberExists, httpapi.ErrMemberNotFound, httpapi.ErrMemberRemoved}
	if want := []error{kv.ErrMemberExists, kv.ErrMemberNotFound, kv.ErrMemberRemoved}; !slices.Equal(got, want) {
		t.Errorf("got %v, want the errors of kv: %v", got, want)
	}
}
