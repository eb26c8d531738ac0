package fleetctl

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
)

// fleetd 1.0 reports global units as inactive, even if they run.
func TestListUnitFilesHidesTheStateOfGlobalUnits(t *testing.T) {
	fleetd := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"units":[{"name":"g.service","currentState":"inactive","desiredState":"launched",
			"options":[{"section":"X-Fleet","name":"Global","value":"true"}]}]}`))
	}))
	defer fleetd.Close()
	var out strings.Builder
	a := &app{globals: globals{Endpoint: fleetd.URL, Driver: "API"}, out: &out, err: os.Stderr}
	defer a.close()
	c := listUnitFilesCmd{Fields: "unit,dstate,state,target", tableFlags: tableFlags{NoLegend: true}}
	if err := c.Run(t.Context(), a); err != nil {
		t.Fatal(err)
	}
	if got, want := strings.Join(strings.Fields(out.String()), " "), "g.service launched - global"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
