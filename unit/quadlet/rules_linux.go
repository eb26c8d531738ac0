package quadlet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
)

// RestoreRules loads the rules that isolate the networks of Compose projects, where a flush of the firewall has
// deleted them. Call it every few seconds. The directory is the Config.Dir of the Runner.
func RestoreRules(ctx context.Context, dir string) error {
	files, err := os.ReadDir(rulesDir(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if len(files) == 0 {
		return err
	}
	tables, err := new(nftables.Conn).ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return fmt.Errorf("list the tables of nftables: %w", err)
	}
	for _, f := range files {
		network, isRules := strings.CutSuffix(f.Name(), rulesSuffix)
		isLoaded := slices.ContainsFunc(tables, func(t *nftables.Table) bool { return "inet "+t.Name == tableOf(network) })
		if !isRules || isLoaded {
			continue
		}
		if _, err := command.Output(ctx, podmanhost.Timeout, nftProgram(), "-f", rulesFile(dir, network)); err != nil {
			return fmt.Errorf("load the rules of the network %s: %w", network, err)
		}
	}
	return nil
}
