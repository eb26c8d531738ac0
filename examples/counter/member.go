package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"sync"
	"time"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
	"github.com/strakeproject/strake/raftstore/seglog"
)

// memberConfig has the flags of one member.
type memberConfig struct {
	Name    string            `required:"" help:"Name of this member."`
	Dir     string            `required:"" help:"Data directory of this member." placeholder:"DIR"`
	PeerURL string            `required:"" help:"URL to listen on for other members." placeholder:"URL"`
	Initial map[string]string `mapsep:"," help:"All members of a new cluster." placeholder:"NAME=URL,..."`
	Join    []string          `help:"Peer URLs of the cluster to join." placeholder:"URL"`
	KeepLog int64             `help:"Log to keep for members that lag. A member that lags further gets a snapshot." default:"67108864" placeholder:"BYTES"`
}

// joinTimeout is the maximum time to find a running member of the cluster.
const joinTimeout = 10 * time.Second

// member is one member of the cluster.
type member struct {
	node  *raftstore.Node
	state *registers
	peers *http.Server
	tasks sync.WaitGroup
}

// openMember restarts the member whose data is in cfg.Dir, or creates a member there. The
// caller must call member.stop when it is done.
func openMember(ctx context.Context, cfg memberConfig, log *slog.Logger) (*member, error) {
	transport := httppeer.New(httppeer.Config{Logger: log})
	m := &member{
		state: newRegisters(),
		peers: &http.Server{Handler: transport, ReadHeaderTimeout: 10 * time.Second},
	}
	if err := m.servePeers(ctx, cfg.PeerURL, log); err != nil {
		return nil, err
	}
	err := m.openNode(ctx, cfg, transport, log)
	if err != nil {
		m.closePeers()
		return nil, err
	}
	return m, nil
}

// servePeers serves the peer URL. The transport rejects peers until the node is open, and they
// retry.
func (m *member) servePeers(ctx context.Context, peerURL string, log *slog.Logger) error {
	u, err := url.Parse(peerURL)
	if err != nil {
		return err
	}
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", u.Host)
	if err != nil {
		return err
	}
	m.tasks.Go(func() {
		if err := m.peers.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			log.Error("peer server failed", "err", err)
		}
	})
	return nil
}

func (m *member) openNode(ctx context.Context, cfg memberConfig, transport *httppeer.Transport, log *slog.Logger) error {
	rc := raftstore.Config{
		Dir: cfg.Dir, Name: cfg.Name, URLs: []string{cfg.PeerURL},
		StateMachine: raftstore.InMemory(m.state.apply, m.state.save, m.state.load), Transport: transport,
		LogRetainBytes: cfg.KeepLog, LogCapBytes: cfg.KeepLog, FlushBytes: cfg.KeepLog / 2,
		Logger: log,
	}
	for name, u := range cfg.Initial {
		rc.Initial = append(rc.Initial, raftstore.InitialMember{Name: name, URLs: []string{u}})
	}
	known, err := raftstore.HasMember(cfg.Dir)
	if err != nil {
		return err
	}
	if !known && len(cfg.Join) > 0 {
		ask, cancel := context.WithTimeout(ctx, joinTimeout)
		cluster, err := httppeer.Discover(ask, nil, cfg.Join...)
		cancel()
		if err != nil {
			return err
		}
		rc.Join = &cluster
	}
	if rc.Log, err = seglog.Open(ctx, seglog.Config{Dir: filepath.Join(cfg.Dir, "log"), Logger: log}); err != nil {
		return err
	}
	m.node, err = raftstore.Open(ctx, rc) // closes state and log if it fails
	return err
}

// stop transfers leadership, if this member is the leader, and stops the member.
func (m *member) stop(ctx context.Context) error {
	err := m.node.Close(ctx)
	m.closePeers()
	return err
}

func (m *member) closePeers() {
	_ = m.peers.Close() // closes the listener; the node has closed the connections
	m.tasks.Wait()
}

// do replicates a command with Node.Propose and returns the decoded result.
func (m *member) do(ctx context.Context, c command) (result, error) {
	data, err := json.Marshal(c)
	if err != nil {
		return result{}, err
	}
	answer, err := m.node.Propose(ctx, data)
	if err != nil {
		return result{}, err
	}
	var r result
	if err := json.Unmarshal(answer, &r); err != nil {
		return result{}, fmt.Errorf("result %q: %w", answer, err)
	}
	return r, nil
}

// read returns a register. It sees all writes that any member acknowledged before the call.
func (m *member) read(ctx context.Context, name string) (int64, error) {
	if _, err := m.node.ReadBarrier(ctx); err != nil {
		return 0, err
	}
	return m.state.get(name), nil
}
