package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// cluster is what a plan knows about the cluster. The plan reads it once, so all its decisions see one moment. It
// asks again only for what single machines know: images, and files that may be data.
type cluster struct {
	units   map[string]record.Unit // a template without its number of instances, and no file with the images of a pull or a completion
	pulled  map[string]record.Unit // the units with such additions
	scales  map[string]int         // these numbers
	volumes []record.Volume

	// Only readForPlan sets these fields.
	status   api.Status
	machines []record.Machine
	secrets  []string

	pruned           []string
	former, doubtful []string // the results of leftovers, with or without Prune

	isHidden bool // the caller does not see the whole files
}

// readCluster reads the units and the volumes.
func readCluster(ctx context.Context, client *api.Client) (c cluster, err error) {
	var reads errgroup.Group
	reads.Go(func() error { return c.readUnits(ctx, client) })
	c.volumes, err = readVolumes(ctx, client)
	if errUnits := reads.Wait(); errUnits != nil {
		return c, errUnits
	}
	if err != nil {
		return c, fmt.Errorf("list volumes: %w", err)
	}
	return c, nil
}

func (c *cluster) readUnits(ctx context.Context, client *api.Client) error {
	units, err := client.Units(ctx)
	if err != nil {
		return fmt.Errorf("list units: %w", err)
	}
	c.units, c.pulled, c.scales = map[string]record.Unit{}, map[string]record.Unit{}, map[string]int{}
	for _, u := range units {
		c.isHidden = c.isHidden || u.HiddenHash != ""
		c.units[u.Name], _ = u.Stored()             // an invalid file differs from each file of a folder
		if c.units[u.Name].Profile.Compose.OneOff { // it ends with its command
			delete(c.units, u.Name)
			continue
		}
		if stored := c.units[u.Name]; unit.Name(u.Name).IsTemplate() && scaleOf(stored.File) > 0 {
			c.scales[u.Name] = scaleOf(stored.File)
			c.units[u.Name], _ = stored.WithFile(withScale(stored.File, 0))
		}
		if stored := c.units[u.Name]; hasAdditions(stored.File) {
			original, _ := stored.WithFile(proposal.WithoutCompletion(stored.File))
			original.Profile = stored.Profile // it has the volumes of the image
			c.pulled[u.Name] = stored
			c.units[u.Name] = original
		}
	}
	return nil
}

// readForPlan reads the whole snapshot. It refuses a cluster that is older than version 0.5.0.
func readForPlan(ctx context.Context, client *api.Client) (cluster, error) {
	status, err := client.Status(ctx) // first: the server refuses a plan that has seen an earlier release than its units
	if err != nil {
		return cluster{}, fmt.Errorf("read the status: %w", err)
	}
	var machines []api.Machine
	var secrets []record.SecretUse
	var errMachines, errSecrets error
	var reads sync.WaitGroup
	reads.Go(func() { machines, errMachines = client.Machines(ctx) })
	reads.Go(func() { secrets, errSecrets = client.Secrets(ctx) })
	c, err := readCluster(ctx, client)
	reads.Wait()
	switch {
	case err != nil:
		return c, err
	case errMachines != nil:
		return c, fmt.Errorf("list machines: %w", errMachines)
	case errSecrets != nil && !errors.Is(errSecrets, errors.ErrUnsupported):
		return c, fmt.Errorf("list secrets: %w", errSecrets)
	case c.isHidden:
		return c, errors.New("this needs the role admin, because other roles do not see the whole files of the units")
	}
	c.status = status
	for _, m := range machines {
		c.machines = append(c.machines, m.Stored())
	}
	for _, s := range secrets {
		c.secrets = append(c.secrets, s.Name)
	}
	if status.Level == 0 { // beside fleet 1.0, whose machines have no level
		return c, nil
	}
	return c, level.CheckBase(status.Level)
}

// forProposal returns the snapshot for package proposal. Its files are as their folders have them.
func (c cluster) forProposal() proposal.Cluster {
	units := maps.Clone(c.units)
	for name, u := range units {
		u.Created = c.status.Units[name].Created
		units[name] = u
	}
	return proposal.Cluster{
		Units:      units,
		Machines:   c.machines,
		Volumes:    c.volumes,
		Secrets:    c.secrets,
		Level:      c.status.Level,
		GuardsData: c.status.GuardsData,
	}
}
