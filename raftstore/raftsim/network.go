package raftsim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/raftstore"
)

// Network carries messages between members in one process. It can cut connections and delay
// messages. The methods are safe for concurrent use.
type Network struct {
	mu      sync.Mutex
	delay   time.Duration
	members map[uint64]*endpoint // started and not stopped
	cut     map[link]bool
}

// link is one direction between two members, by name.
type link struct{ from, to string }

// NewNetwork returns a network without faults.
func NewNetwork() *Network {
	return &Network{members: make(map[uint64]*endpoint), cut: make(map[link]bool)}
}

// Transport returns a Config.Transport for one member. The member's directory is on the file
// system of the operating system.
func (n *Network) Transport() raftstore.Transport { return n.transport(vfs.Default) }

// DiskTransport returns a Config.Transport for one member whose directory is on d. It can be used
// until the next Crash.
func (n *Network) DiskTransport(d *Disk) raftstore.Transport { return n.transport(d.PebbleFS()) }

func (n *Network) transport(files vfs.FS) raftstore.Transport {
	return &endpoint{net: n, files: files}
}

// Cut drops all messages from one member to another until Heal. The arguments are names. The
// other direction still works.
func (n *Network) Cut(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[link{from, to}] = true
}

// Isolate cuts both directions between a member and each of the others.
func (n *Network) Isolate(name string, others ...string) {
	for _, o := range others {
		n.Cut(name, o)
		n.Cut(o, name)
	}
}

// Delay sets the one-way delay of all messages. The default is 0. Snapshot files are not delayed.
func (n *Network) Delay(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.delay = d
}

// arrives returns the arrival time of a message that is sent now.
func (n *Network) arrives() time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Now().Add(n.delay)
}

// Heal undoes every cut.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.cut)
}

// visit returns the receiver's endpoint, if the sender can reach it. The receiver cannot stop
// until the caller calls leave().
func (n *Network) visit(from *endpoint, to uint64) (e *endpoint, leave func(), ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	e = n.members[to]
	if e == nil || n.cut[link{from.self.Name, e.self.Name}] {
		return nil, nil, false
	}
	e.tasks.Add(1)
	return e, e.tasks.Done, true
}

// inform simulates how e refreshes its member list when an unknown member contacts it: e learns
// the list of every member that can reach it, except the unknown one.
func (n *Network) inform(e, unknown *endpoint) {
	n.mu.Lock()
	others := slices.DeleteFunc(slices.Collect(maps.Values(n.members)), func(o *endpoint) bool {
		return o == e || o == unknown || n.cut[link{o.self.Name, e.self.Name}]
	})
	for _, o := range others {
		o.tasks.Add(1)
	}
	n.mu.Unlock()
	for _, o := range others {
		e.h.Learn(o.h.Cluster())
		o.tasks.Done()
	}
}

// reaches reports whether the link between two members is up.
func (n *Network) reaches(from *endpoint, to uint64) bool {
	_, leave, ok := n.visit(from, to)
	if ok {
		leave()
	}
	return ok
}

// endpoint is the transport of one member. One goroutine delivers its messages.
type endpoint struct {
	net   *Network
	files vfs.FS // of the member's directory
	self  raftstore.Member
	h     raftstore.Handler

	ctx    context.Context
	cancel context.CancelFunc
	// tasks counts the delivery goroutine and the calls from other members. It does not grow
	// after the endpoint was removed from net.members.
	tasks sync.WaitGroup

	mu       sync.Mutex
	inbox    []arrival
	accepted map[*endpoint]bool // members that Contact has accepted
	wake     chan struct{}
}

type arrival struct {
	from uint64
	data []byte
	at   time.Time
}

func (e *endpoint) Start(self raftstore.Member, _ uint64, h raftstore.Handler) error {
	e.self, e.h = self, h
	e.wake = make(chan struct{}, 1)
	e.accepted = make(map[*endpoint]bool)
	e.ctx, e.cancel = context.WithCancel(context.Background())
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	if e.net.members[self.ID] != nil {
		return fmt.Errorf("raftsim: member %s is already on the network", self.Name)
	}
	e.net.members[self.ID] = e
	e.tasks.Go(e.deliver)
	return nil
}

func (e *endpoint) SetPeer(raftstore.Member) {}

func (e *endpoint) RemovePeer(id uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	maps.DeleteFunc(e.accepted, func(peer *endpoint, _ bool) bool { return peer.self.ID == id })
}

// connect returns the member with the id `to`, if the link is up and both members accept each
// other. The member cannot stop until the caller calls leave.
func (e *endpoint) connect(to uint64) (peer *endpoint, leave func(), err error) {
	peer, leave, ok := e.net.visit(e, to)
	if !ok {
		return nil, nil, raftstore.ErrDropped
	}
	if err := e.meet(peer); err != nil {
		leave()
		return nil, nil, errors.Join(raftstore.ErrDropped, err)
	}
	return peer, leave, nil
}

// meet calls Contact on both members before their first message.
func (e *endpoint) meet(peer *endpoint) error {
	peer.mu.Lock()
	accepted := peer.accepted[e]
	peer.mu.Unlock()
	if accepted {
		return nil
	}
	err := peer.h.Contact(e.self)
	if errors.Is(err, raftstore.ErrUnknownMember) {
		e.net.inform(peer, e)
		err = peer.h.Contact(e.self)
	}
	if err != nil {
		e.h.Refused(err)
		return err
	}
	if err := e.h.Contact(peer.self); err != nil {
		return err
	}
	peer.mu.Lock()
	// Remove the endpoint of an earlier start of the same member.
	maps.DeleteFunc(peer.accepted, func(other *endpoint, _ bool) bool { return other.self.ID == e.self.ID })
	peer.accepted[e] = true
	peer.mu.Unlock()
	return nil
}

func (e *endpoint) Send(m raftstore.Message) {
	peer, leave, err := e.connect(m.To)
	if err != nil {
		e.h.Unreachable(m.To)
		return
	}
	defer leave()
	peer.mu.Lock()
	peer.inbox = append(peer.inbox, arrival{e.self.ID, m.Data, e.net.arrives()})
	peer.mu.Unlock()
	wait.Notify(peer.wake)
}

func (e *endpoint) deliver() {
	for {
		e.mu.Lock()
		arrived := e.inbox
		e.inbox = nil
		e.mu.Unlock()
		for _, a := range arrived {
			if !waitUntil(e.ctx, a.at) {
				return
			}
			// An error means that the member has refused the message.
			_ = e.h.Receive(a.from, a.data)
		}
		select {
		case <-e.wake:
		case <-e.ctx.Done():
			return
		}
	}
}

// waitUntil waits until the given time. It returns false if ctx ends first.
func waitUntil(ctx context.Context, at time.Time) bool {
	left := time.Until(at)
	return left <= 0 || wait.Sleep(ctx, left) == nil
}

// Forward calls the leader. The link must be up for the requests and again for the outcomes.
func (e *endpoint) Forward(ctx context.Context, to uint64, cmds [][]byte) ([]raftstore.Outcome, error) {
	peer, leave, err := e.connect(to)
	if err != nil {
		return nil, err
	}
	defer leave()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(peer.ctx, cancel)
	defer stop()
	if !waitUntil(ctx, e.net.arrives()) {
		return nil, raftstore.ErrDropped
	}
	outs := peer.h.ServeForward(ctx, cmds)
	if !waitUntil(ctx, e.net.arrives()) || !e.net.reaches(peer, e.self.ID) {
		return nil, raftstore.ErrOutcomeUnknown
	}
	for i, out := range outs {
		outs[i].Err = carry(out.Err)
	}
	return outs, nil
}

// SendSnapshot copies the files.
func (e *endpoint) SendSnapshot(ctx context.Context, to uint64, head []byte, dir string) error {
	peer, leave, err := e.connect(to)
	if err != nil {
		return err
	}
	defer leave()
	target, err := peer.h.BeginSnapshot(e.self.ID, head)
	if err != nil {
		return err
	}
	return peer.h.EndSnapshot(head, copyDir(e.files, dir, peer.files, target, func() error {
		if !e.net.reaches(e, to) {
			return raftstore.ErrDropped
		}
		return ctx.Err()
	}))
}

// carry returns the error that the caller would get over a real network.
func carry(err error) error {
	for _, sentinel := range []error{
		raftstore.ErrDropped, raftstore.ErrOverloaded, raftstore.ErrTooLarge,
	} {
		if errors.Is(err, sentinel) {
			return sentinel
		}
	}
	if err != nil {
		return raftstore.ErrOutcomeUnknown
	}
	return nil
}

func (e *endpoint) Close() {
	e.net.mu.Lock()
	delete(e.net.members, e.self.ID)
	e.net.mu.Unlock()
	e.cancel()
	e.tasks.Wait()
}
