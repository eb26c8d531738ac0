package etcdctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/snapfile"
)

type endpointCmd struct {
	Cluster bool `help:"use the client URLs of all members"`

	Health endpointHealthCmd `cmd:"" help:"check that each endpoint has a quorum and no alarm"`
	Status endpointStatusCmd `cmd:"" help:"print the status of each endpoint"`
}

// endpoints returns the endpoints that the command endpoint asks.
func (a *appV3) endpoints() (all []string, err error) {
	if !a.flags.Endpoint.Cluster {
		return a.flags.Endpoints, nil
	}
	err = a.request(a.flags.Endpoints, func(ctx context.Context, conn *grpc.ClientConn) error {
		resp, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{})
		for _, m := range resp.GetMembers() {
			all = append(all, m.ClientURLs...)
		}
		return err
	})
	return all, err
}

// printRows aligns rows below their header for -w table, and otherwise prints lines. Tabs separate the columns.
func (a *appV3) printRows(header string, rows, lines []string) {
	if a.flags.WriteOut == "table" {
		lines = append([]string{header}, rows...)
	}
	w := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	for _, line := range lines {
		fmt.Fprintln(w, line)
	}
	_ = w.Flush() // as for all output, a closed pipe ends the program
}

type endpointHealthCmd struct{}

func (endpointHealthCmd) Run(a *appV3) error {
	type health struct {
		Endpoint string `json:"endpoint"`
		Health   bool   `json:"health"`
		Took     string `json:"took"`
		Error    string `json:"error,omitempty"`
	}
	endpoints, err := a.endpoints()
	if err != nil {
		return err
	}
	var all []health
	var rows, lines []string
	for _, endpoint := range endpoints {
		start := time.Now()
		err := a.request([]string{endpoint}, checkHealth)
		h := health{Endpoint: endpoint, Health: err == nil, Took: time.Since(start).String()}
		if err == nil {
			lines = append(lines, endpoint+" is healthy: successfully committed proposal: took = "+h.Took)
		} else {
			h.Error = strings.ReplaceAll(messageV3(err), "\n", ": ")
			fmt.Fprintf(a.stderr, "%s is unhealthy: %s\n", endpoint, h.Error)
		}
		all, rows = append(all, h), append(rows, fmt.Sprintf("%s\t%t\t%s\t%s", endpoint, h.Health, h.Took, h.Error))
	}
	if len(lines) < max(1, len(endpoints)) {
		err = errors.New("unhealthy cluster")
	}
	return errors.Join(err, a.print(all, func() { a.printRows("ENDPOINT\tHEALTH\tTOOK\tERROR", rows, lines) }))
}

// checkHealth fails if a member has no quorum, or an alarm.
func checkHealth(ctx context.Context, conn *grpc.ClientConn) error {
	_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("health")})
	if err != nil && !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		return err
	}
	resp, err := pb.NewMaintenanceClient(conn).Alarm(ctx, &pb.AlarmRequest{})
	if err == nil && len(resp.Alarms) > 0 {
		err = fmt.Errorf("the alarm %v is active", resp.Alarms[0].Alarm)
	}
	return err
}

type endpointStatusCmd struct{}

func (endpointStatusCmd) Run(a *appV3) error {
	type endpointStatus struct {
		Endpoint string
		Status   *pb.StatusResponse
	}
	endpoints, err := a.endpoints()
	if err != nil {
		return err
	}
	all := []endpointStatus{}
	var rows, lines []string
	for _, endpoint := range endpoints {
		var s *pb.StatusResponse
		err := a.request([]string{endpoint}, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
			s, err = pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
			return err
		})
		if err != nil {
			fmt.Fprintf(a.stderr, "%s has no status: %s\n", endpoint, messageV3(err))
			continue
		}
		id := s.Header.GetMemberId()
		row := fmt.Sprintf("%s\t%x\t%s\t%d B\t%t\t%t\t%d\t%d\t%d\t%s", endpoint, id, s.Version, s.DbSize,
			s.Leader == id, s.IsLearner, s.RaftTerm, s.RaftIndex, s.RaftAppliedIndex, strings.Join(s.Errors, ", "))
		all, rows, lines = append(all, endpointStatus{endpoint, s}), append(rows, row), append(lines, strings.ReplaceAll(row, "\t", ", "))
	}
	if len(all) < max(1, len(endpoints)) {
		err = errors.New("failed to get the status of all endpoints")
	}
	const header = "ENDPOINT\tID\tVERSION\tDB SIZE\tIS LEADER\tIS LEARNER\tRAFT TERM\tRAFT INDEX\tRAFT APPLIED INDEX\tERRORS"
	return errors.Join(err, a.print(all, func() { a.printRows(header, rows, lines) }))
}

type snapshotCmd struct {
	Save    snapshotSaveCmd    `cmd:"" help:"save the v3 keys, leases and users of one endpoint, but no v2 keys"`
	Status  snapshotStatusCmd  `cmd:"" help:"check a snapshot, and print its revision and number of keys"`
	Restore snapshotRestoreCmd `cmd:"" help:"restore a snapshot as a new one-member cluster"`
}

type snapshotSaveCmd struct {
	File string `arg:""`
}

func (c *snapshotSaveCmd) Run(a *appV3) error {
	if len(a.flags.Endpoints) != 1 {
		return errors.New("a snapshot comes from one member: name one endpoint")
	}
	err := a.connected(a.flags.Endpoints, func(ctx context.Context, conn *grpc.ClientConn) error {
		stream, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
		if err != nil {
			return err
		}
		return atomicfile.WriteFunc(c.File, func(w io.Writer) error {
			for {
				resp, err := stream.Recv()
				if err == nil {
					_, err = w.Write(resp.Blob)
				}
				if errors.Is(err, io.EOF) {
					return nil
				} else if err != nil {
					return errors.New(messageV3(err))
				}
			}
		}, atomicfile.Options{Mode: 0o600, Sync: true})
	})
	if err == nil {
		err = snapfile.Verify(c.File)
	}
	return a.say("Snapshot saved at "+c.File, err)
}

type snapshotStatusCmd struct {
	File string `arg:""`
}

func (c *snapshotStatusCmd) Run(a *appV3) error {
	info, err := os.Stat(c.File)
	if err != nil {
		return err
	}
	return snapfile.Read(c.File, snapfile.Options{}, func(d mvcc.Dump) error {
		var keys int64
		for _, err := range d.Keys {
			if keys++; err != nil {
				return err
			}
		}
		return a.print(map[string]int64{"revision": d.Revision, "totalKey": keys, "totalSize": info.Size()}, func() {
			fmt.Fprintf(a.stdout, "revision %d, %d keys, %d bytes\n", d.Revision, keys, info.Size())
		})
	})
}

type snapshotRestoreCmd struct {
	File                     string `arg:""`
	DataDir                  string `required:"" help:"new data directory; must not contain a member"`
	Name                     string `default:"default" help:"member name"`
	InitialAdvertisePeerURLs string `name:"initial-advertise-peer-urls" help:"comma-separated peer URLs of the member; default http://localhost:2380"`
	InitialCluster           string `help:"must name only this member; add the others later"`
	InitialClusterToken      string `hidden:""`
	SkipHashCheck            bool   `help:"accept a file that was copied from a data directory of etcd"`
	BumpRevision             int64  `placeholder:"N" help:"skip N more revisions; each restore skips at least a billion"`
	MarkCompacted            bool   `help:"no effect: each restore compacts the history"`
}

func (c *snapshotRestoreCmd) Run(a *appV3) error {
	if c.InitialCluster != "" {
		if all, err := member.ParseCluster(c.InitialCluster); err != nil || len(all) > 1 {
			return errors.Join(err, errors.New(`--initial-cluster: restore one member, start it, and add the others with "member add"`))
		}
	}
	if c.BumpRevision < 0 || c.BumpRevision > 1<<60 {
		return fmt.Errorf("--bump-revision: %d is out of range", c.BumpRevision)
	}
	to, err := newMember(c.DataDir, c.Name, c.InitialAdvertisePeerURLs)
	if err == nil {
		err = snapfile.Read(c.File, snapfile.Options{SkipChecksum: c.SkipHashCheck}, func(d mvcc.Dump) error {
			d.Revision += c.BumpRevision
			return member.RestoreV3(a.ctx, d, to)
		})
	}
	if errors.Is(err, snapfile.ErrNoChecksum) {
		err = fmt.Errorf(`%w. A copy of etcd's file db needs --skip-hash-check; a backup of Strake needs "restore" without ETCDCTL_API=3`, err)
	}
	return a.say(c.File+" is restored to "+c.DataDir, err)
}
