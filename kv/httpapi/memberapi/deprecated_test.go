package memberapi_test

import (
	"errors"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/httpapi/memberapi"
	"github.com/strakeproject/strake/kv/member"
)

func TestAViewServesMembersAndStatistics(t *testing.T) {
	m, err := member.Open(t.Context(), member.Config{Name: "one", DataDir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close(t.Context())
	view := memberapi.Of(m)
	api := httpapi.New(httpapi.Config{Store: m, Cluster: view})
	for _, path := range []string{"/v2/members", "/v2/stats/self"} {
		w := httptest.NewRecorder()
		api.ServeHTTP(w, httptest.NewRequest("GET", path, nil))
		if id := strconv.FormatUint(m.ID(), 16); !strings.Contains(w.Body.String(), id) {
			t.Errorf("GET %s: got %s, want the ID %s", path, w.Body, id)
		}
	}
	if err := view.RemoveMember(t.Context(), 1); !errors.Is(err, kv.ErrMemberNotFound) {
		t.Errorf("remove an unknown member: got %v, want ErrMemberNotFound", err)
	}
}
