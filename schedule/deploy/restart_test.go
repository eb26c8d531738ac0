package deploy_test

import (
	"slices"
	"testing"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestAPlanForARestartRunsAComposeJobOnce(t *testing.T) {
	const service = "[Container]\nImage=a\n[X-Compose]\nProject=shop\nService=a\n"
	const job = service + "MayEnd=yes\n"
	newUnit := func(name, text string, desired record.State) api.Unit {
		f, _, err := unit.Read(name, []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		return api.NewUnit(name, f, desired)
	}
	restart, launch := deploy.PlanRestart([]api.Unit{
		newUnit("web.container", service, record.Launched),
		newUnit("job.container", job, record.Launched),
		newUnit("stopped.container", job, record.Loaded),
		newUnit("off.container", service, record.Inactive),
	})
	if want := []string{"web.container", "job.container"}; !slices.Equal(restart, want) {
		t.Errorf("got the restarts %q, want %q", restart, want)
	}
	if want := []string{"web.container", "stopped.container"}; !slices.Equal(launch, want) {
		t.Errorf("got the launches %q, want %q", launch, want)
	}
}
