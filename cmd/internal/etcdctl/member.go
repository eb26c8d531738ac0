package etcdctl

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
)

type memberCmd struct {
	List   memberListCmd   `cmd:"" help:"list all members"`
	Add    memberAddCmd    `cmd:"" help:"add a member and print the settings for its start"`
	Remove memberRemoveCmd `cmd:"" help:"remove a member permanently"`
	Update memberUpdateCmd `cmd:"" help:"change the peer URLs of a member"`
}

type memberListCmd struct {
	Args []string `arg:"" optional:"" hidden:""`
}

func (c *memberListCmd) Run(a *app) error {
	if len(c.Args) > 0 {
		return plainFailure("No arguments accepted")
	}
	return a.administer(func(ctx context.Context, cl *client.Client) error {
		members, err := cl.Members(ctx)
		if err != nil {
			return err
		}
		leader, err := cl.Leader(ctx)
		if err != nil {
			return plainFailure("Failed to get leader:  " + reason(err))
		}
		for _, m := range members {
			if m.Name == "" {
				fmt.Fprintf(a.stdout, "%x[unstarted]: peerURLs=%s\n", m.ID, strings.Join(m.PeerURLs, ","))
				continue
			}
			fmt.Fprintf(a.stdout, "%x: name=%s peerURLs=%s clientURLs=%s isLeader=%v\n",
				m.ID, m.Name, strings.Join(m.PeerURLs, ","), strings.Join(m.ClientURLs, ","), m.ID == leader.ID)
		}
		return nil
	})
}

type memberAddCmd struct {
	Args []string `arg:"" optional:"" name:"<name> <peerURL>" help:"name and advertised peer URL of the new member"`
}

// Help returns the description and examples.
func (c *memberAddCmd) Help() string {
	return `Start the new member with the environment variables that this command prints. It becomes a voting member when it has caught up.

  etcdctl member add n4 http://10.0.0.4:2380`
}

func (c *memberAddCmd) Run(a *app) error {
	if len(c.Args) != 2 {
		return plainFailure("Provide a name and a single member peerURL")
	}
	name, url := c.Args[0], c.Args[1]
	return a.administer(func(ctx context.Context, cl *client.Client) error {
		added, err := cl.AddMember(ctx, []string{url})
		if err != nil {
			return err
		}
		fmt.Fprintf(a.stdout, "Added member named %s with ID %x to cluster\n", name, added.ID)
		members, err := cl.Members(ctx)
		if err != nil {
			return err
		}
		var cluster []string
		for _, m := range members {
			if m.ID == added.ID {
				m.Name = name
			}
			for _, u := range m.PeerURLs {
				cluster = append(cluster, m.Name+"="+u)
			}
		}
		fmt.Fprintf(a.stdout, "\nETCD_NAME=%q\nETCD_INITIAL_CLUSTER=%q\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
			name, strings.Join(cluster, ","))
		return nil
	})
}

type memberRemoveCmd struct {
	Args []string `arg:"" optional:"" name:"<id>" help:"ID that member list prints"`
}

func (c *memberRemoveCmd) Run(a *app) error {
	if len(c.Args) != 1 {
		return plainFailure("Provide a single member ID")
	}
	id := c.Args[0]
	return a.administer(func(ctx context.Context, cl *client.Client) error {
		// If the argument is the name of a member, print its ID.
		members, err := cl.Members(ctx)
		if err != nil {
			return plainFailure("Error while finding member: " + reason(err))
		}
		i := slices.IndexFunc(members, func(m kv.Member) bool { return strconv.FormatUint(m.ID, 16) == id })
		if i < 0 {
			for _, m := range members {
				if m.Name == id {
					fmt.Fprintf(a.stderr, "Found a member named %s; if this is correct, please use its ID, eg:\n\tetcdctl member remove %x\n\n", id, m.ID)
				}
			}
			return plainFailure(fmt.Sprintf("Couldn't find a member in the cluster with an ID of %s.", id))
		}
		if err := cl.RemoveMember(ctx, members[i].ID); err != nil {
			return plainFailure(fmt.Sprintf("Received an error trying to remove member %s: %s", id, reason(err)))
		}
		fmt.Fprintf(a.stdout, "Removed member %s from cluster\n", id)
		return nil
	})
}

type memberUpdateCmd struct {
	Args []string `arg:"" optional:"" name:"<id> <peerURLs>" help:"ID that member list prints, and comma-separated URLs"`
}

func (c *memberUpdateCmd) Run(a *app) error {
	if len(c.Args) != 2 {
		return plainFailure("Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)")
	}
	id, urls := c.Args[0], strings.Split(c.Args[1], ",")
	return a.administer(func(ctx context.Context, cl *client.Client) error {
		number, err := strconv.ParseUint(id, 16, 64)
		if err != nil { // no server has such an ID: return the same error as a server
			return &client.StatusError{Status: http.StatusNotFound, Message: "No such member: " + id}
		}
		if err := cl.UpdateMember(ctx, number, urls); err != nil {
			return err
		}
		fmt.Fprintf(a.stdout, "Updated member with ID %s in cluster\n", id)
		return nil
	})
}

type clusterHealthCmd struct {
	Forever bool     `short:"f" help:"repeat the check every 10 seconds until SIGINT"`
	Args    []string `arg:"" optional:"" hidden:""`
}

const healthInterval = 10 * time.Second

func (c *clusterHealthCmd) Run(a *app) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	cl, err := a.newClient()
	if err != nil {
		return err
	}
	defer cl.Close()
	for {
		err := a.checkCluster(ctx, cl)
		if !c.Forever {
			return err
		}
		a.report(err)
		fmt.Fprintf(a.stdout, "\nnext check after %d second...\n\n", healthInterval/time.Second)
		if wait.Sleep(ctx, healthInterval) != nil {
			return nil
		}
	}
}

// checkCluster checks all members and prints a summary.
func (a *app) checkCluster(ctx context.Context, c *client.Client) error {
	limited, cancel := context.WithTimeout(ctx, a.TotalTimeout)
	defer cancel()
	members, err := c.Members(limited)
	if err != nil {
		fmt.Fprintln(a.stdout, "cluster may be unhealthy: failed to list members")
		return err
	}
	healthy := 0
	for _, m := range members {
		if a.checkMember(ctx, c, m) {
			healthy++
		}
	}
	switch healthy {
	case 0:
		fmt.Fprintln(a.stdout, "cluster is unavailable")
	case len(members):
		fmt.Fprintln(a.stdout, "cluster is healthy")
		return nil
	default:
		fmt.Fprintln(a.stdout, "cluster is degraded")
	}
	return &failure{code: exitUnhealthy}
}

// checkMember tries the client URLs of a member until one responds, prints the result and
// reports whether the member is healthy.
func (a *app) checkMember(ctx context.Context, c *client.Client, m kv.Member) bool {
	if len(m.ClientURLs) == 0 {
		fmt.Fprintf(a.stdout, "member %x is unreachable: no available published client urls\n", m.ID)
		return false
	}
	for _, url := range m.ClientURLs {
		healthy, err := c.Healthy(ctx, url)
		switch {
		case err != nil:
			fmt.Fprintf(a.stdout, "failed to check the health of member %x on %s: %v\n", m.ID, url, err)
		case healthy:
			fmt.Fprintf(a.stdout, "member %x is healthy: got healthy result from %s\n", m.ID, url)
			return true
		default:
			fmt.Fprintf(a.stdout, "member %x is unhealthy: got unhealthy result from %s\n", m.ID, url)
			return false
		}
	}
	fmt.Fprintf(a.stdout, "member %x is unreachable: %v are all unreachable\n", m.ID, m.ClientURLs)
	return false
}
