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

	"github.com/strakeproject/strake/internal/atomicfile"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/snapfile"
)

type endpointCmd struct {
	Cluster bool `help:"use the client URLs of all members"`

	Health endpointHealthCmd `cmd:"" help:"check that each endpoint has a quorum and no alarm"`
	Status endpointStatusCmd `cmd:"" help:"print the status of each endpoint"`
}

// eachEndpoint runs a request at each endpoint. It prints the errors, and reports whether there was none.
func (a *appV3) eachEndpoint(problem string, do func(ctx context.Context, endpoint string, conn *grpc.ClientConn) error) (ok bool, err error) {
	endpoints := a.flags.Endpoints
	if a.flags.Endpoint.Cluster {
		err = a.request(endpoints, func(ctx context.Context, conn *grpc.ClientConn) error {
			resp, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{})
			endpoints = nil
			for _, m := range resp.GetMembers() {
				endpoints = append(endpoints, m.ClientURLs...)
			}
			return err
		})
	}
	if err != nil {
		return false, err
	}
	ok = len(endpoints) > 0
	for _, endpoint := range endpoints {
		if err := a.request([]string{endpoint}, func(ctx context.Context, conn *grpc.ClientConn) error { return do(ctx, endpoint, conn) }); err != nil {
			ok = false
			fmt.Fprintf(a.stderr, "%s %s: %s\n", endpoint, problem, messageV3(err))
		}
	}
	return ok, nil
}

// table returns a writer that aligns columns. With -w table it begins with the header.
func (a *appV3) table(header string) *tabwriter.Writer {
	w := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	if a.flags.WriteOut == "table" {
		fmt.Fprintln(w, header)
	}
	return w
}

type endpointHealthCmd struct{}

func (endpointHealthCmd) Run(a *appV3) error {
	type health struct {
		Endpoint string `json:"endpoint"`
		Health   bool   `json:"health"`
		Took     string `json:"took"`
	}
	all := []health{}
	ok, err := a.eachEndpoint("is unhealthy", func(ctx context.Context, endpoint string, conn *grpc.ClientConn) error {
		start := time.Now()
		_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("health")})
		if err != nil && !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
			return err
		}
		took := time.Since(start)
		resp, err := pb.NewMaintenanceClient(conn).Alarm(ctx, &pb.AlarmRequest{})
		if err == nil && len(resp.Alarms) > 0 {
			err = fmt.Errorf("the alarm %v is active", resp.Alarms[0].Alarm)
		}
		if err == nil {
			all = append(all, health{endpoint, true, took.String()})
		}
		return err
	})
	if err == nil && !ok {
		err = errors.New("unhealthy cluster")
	}
	return errors.Join(err, a.print(all, func() {
		w := a.table("ENDPOINT\tHEALTH\tTOOK")
		for _, h := range all {
			if a.flags.WriteOut == "table" {
				fmt.Fprintf(w, "%s\t%t\t%s\n", h.Endpoint, h.Health, h.Took)
			} else {
				fmt.Fprintf(w, "%s is healthy: successfully committed proposal: took = %s\n", h.Endpoint, h.Took)
			}
		}
		_ = w.Flush() // as for all output, a closed pipe ends the program
	}))
}

type endpointStatusCmd struct{}

func (endpointStatusCmd) Run(a *appV3) error {
	type endpointStatus struct {
		Endpoint string
		Status   *pb.StatusResponse
	}
	all := []endpointStatus{}
	ok, err := a.eachEndpoint("has no status", func(ctx context.Context, endpoint string, conn *grpc.ClientConn) error {
		resp, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
		if err == nil {
			all = append(all, endpointStatus{endpoint, resp})
		}
		return err
	})
	if err == nil && !ok {
		err = errors.New("failed to get the status of all endpoints")
	}
	return errors.Join(err, a.print(all, func() {
		w := a.table("ENDPOINT\tID\tVERSION\tDB SIZE\tIS LEADER\tIS LEARNER\tRAFT TERM\tRAFT INDEX\tRAFT APPLIED INDEX\tERRORS")
		format := "%s, %x, %s, %d B, %t, %t, %d, %d, %d, %s\n"
		if a.flags.WriteOut == "table" {
			format = strings.ReplaceAll(format, ", ", "\t")
		}
		for _, e := range all {
			s, id := e.Status, e.Status.Header.GetMemberId()
			fmt.Fprintf(w, format, e.Endpoint, id, s.Version, s.DbSize,
				s.Leader == id, s.IsLearner, s.RaftTerm, s.RaftIndex, s.RaftAppliedIndex, strings.Join(s.Errors, ", "))
		}
		_ = w.Flush() // as for all output, a closed pipe ends the program
	}))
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
}

func (c *snapshotRestoreCmd) Run(a *appV3) error {
	if c.InitialCluster != "" {
		if all, err := member.ParseCluster(c.InitialCluster); err != nil || len(all) > 1 {
			return errors.Join(err, errors.New(`--initial-cluster: restore one member, start it, and add the others with "member add"`))
		}
	}
	to, err := newMember(c.DataDir, c.Name, c.InitialAdvertisePeerURLs)
	if err == nil {
		err = snapfile.Read(c.File, snapfile.Options{SkipChecksum: c.SkipHashCheck}, func(d mvcc.Dump) error { return member.RestoreV3(a.ctx, d, to) })
	}
	if errors.Is(err, snapfile.ErrDamaged) {
		err = fmt.Errorf(`%w. A copy of etcd's file db needs --skip-hash-check; a backup of Strake needs "restore" without ETCDCTL_API=3`, err)
	}
	return a.say(c.File+" is restored to "+c.DataDir, err)
}
