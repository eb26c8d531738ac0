//go:build linux

package process_test

import (
	"testing"

	"github.com/strakeproject/strake/unit/process"
)

func TestNewOpensARunnerWithTheConfig(t *testing.T) {
	r, err := process.New(process.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close(t.Context())
	if _, err := process.New(process.Config{Env: []string{"invalid"}}); err == nil {
		t.Error("invalid Env: got no error")
	}
}
