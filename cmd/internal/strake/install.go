package strake

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/strakeproject/strake/schedule/node/install"
)

type installCmd struct{}

func (installCmd) Run(ctx context.Context) error {
	if os.Geteuid() != 0 {
		return errNotRoot
	}
	return installHere(ctx)
}

func installHere(ctx context.Context) error {
	return install.Install(ctx, installConfig(func(message string) { fmt.Println(message + ".") }))
}

func installConfig(notify func(message string)) install.Config {
	return install.Config{Links: slices.Sorted(maps.Keys(programs())), Notify: notify}
}
