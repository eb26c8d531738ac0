package raftstore

import (
	"context"
	"fmt"
)

// AskLeader passes a request to Config.Answer on the leader, and returns the answer. Nothing is written
// to the log, so it suits state that only the leader keeps in memory, such as the timers of leases.
//
//  1. The leader calls Answer, after it has applied all entries of earlier leaders.
//  2. A majority confirms that it still leads, in the same term. So each later leader is elected after
//     the call of Answer.
//  3. This member waits as in [Node.ReadBarrier].
//
// AskLeader repeats the request until ctx ends, so Answer may see it several times. A version without
// AskLeader never answers: wait for the level that brings Answer, see [Levels].
//
// Errors: ErrStopped, and the error of ctx. A retry is always safe.
func (n *Node) AskLeader(ctx context.Context, request []byte) ([]byte, error) {
	for {
		leader, changed := n.leader.get()
		out := n.askOnce(ctx, leader, request)
		if out.Err == nil {
			return out.Result, n.WaitApplied(ctx, out.Index)
		}
		if err := n.awaitLeader(ctx, changed); err != nil {
			if leader == 0 {
				err = n.noLeader(err)
			}
			return nil, fmt.Errorf("ask the leader: %w", err)
		}
	}
}

func (n *Node) askOnce(ctx context.Context, leader uint64, request []byte) Outcome {
	switch leader {
	case 0:
		return Outcome{Err: ErrNoLeader}
	case n.id:
		return n.answer(ctx, request)
	}
	// The forwarder would hold back commands while this request is in flight.
	ctx, cancel := n.leader.whileLeads(ctx, leader)
	defer cancel()
	outs, err := n.cfg.Transport.Forward(ctx, leader, [][]byte{append([]byte{byte(callAnswer)}, request...)})
	if err != nil || len(outs) != 1 {
		return Outcome{Err: ErrDropped}
	}
	return outs[0]
}

// answer does the leader's steps of AskLeader.
func (n *Node) answer(ctx context.Context, request []byte) Outcome {
	term := n.lead.ready.Load()
	if term == 0 || n.cfg.Answer == nil {
		return Outcome{Err: errNotLeader}
	}
	result := n.cfg.Answer(term, request)
	index, err := n.confirmRead(ctx)
	if err != nil || n.lead.ready.Load() != term { // a follower can read, too
		return Outcome{Err: errNotLeader}
	}
	return Outcome{Index: index, Result: result}
}
