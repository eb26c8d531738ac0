package raftstore

import "errors"

// Errors of a Node. Each comment says whether a retry is safe.
var (
	// ErrDropped: the command was not applied and never will be. A retry is safe.
	ErrDropped = errors.New("raftstore: command dropped before it was committed")
	// ErrNoLeader: the cluster had no leader before the context ended. The command was not
	// applied. A retry is safe. The text goes on with the reason why each peer is unreachable. If that is
	// a wrong setting, the error also matches ErrMismatch, or has a *tls.CertificateVerificationError.
	ErrNoLeader = errors.New("raftstore: no leader")
	// ErrOverloaded: the queue of proposals is full. The command was not applied. Retry later.
	ErrOverloaded = errors.New("raftstore: proposal queue is full")
	// ErrTooLarge: the command exceeds Config.MaxCommandBytes. It was not applied. A retry
	// fails too.
	ErrTooLarge = errors.New("raftstore: command too large")
	// ErrOutcomeUnknown: the command may have been applied, or may be applied later. Retry
	// only idempotent commands.
	ErrOutcomeUnknown = errors.New("raftstore: outcome unknown")
	// ErrStopped: the node was stopped or has failed, see Node.Err. If the command may have
	// been applied, the error matches ErrOutcomeUnknown too.
	ErrStopped = errors.New("raftstore: node stopped")
	// ErrMemberExists: another member has this URL or id, or a removed member had this id.
	// Promote also returns it for a member that is a voter already. Nothing was changed.
	ErrMemberExists = errors.New("raftstore: member exists")
	// ErrNotCaughtUp: the learner lags too far behind to get a vote. Nothing was changed. Retry
	// later.
	ErrNotCaughtUp = errors.New("raftstore: learner has not caught up")
	// ErrWouldLoseQuorum: after the change too few voters would be reachable. Nothing was
	// changed.
	ErrWouldLoseQuorum = errors.New("raftstore: change would lose the quorum")
	// ErrRemoved: this member was removed from the cluster. Delete its directory. Its id is
	// never used again.
	ErrRemoved = errors.New("raftstore: member was removed from the cluster")
	// ErrOtherStorage: the member had another disk before, and may have forgotten a vote.
	// Remove the member and add it again.
	ErrOtherStorage = errors.New("raftstore: member comes with another disk than before")
	// ErrUnknownMember: no member has the given id.
	ErrUnknownMember = errors.New("raftstore: unknown member")
	// ErrMismatch: the data directory or a peer belongs to another cluster or another member.
	// Fix the configuration before a retry.
	ErrMismatch = errors.New("raftstore: cluster or member mismatch")
	// ErrLevel: a command is unknown or above the cluster's level, and was not applied; retry when
	// all members are upgraded. Or this program is too old for the cluster, the data directory or
	// the backup. See Levels.
	ErrLevel = errors.New("raftstore: a later version is needed")
	// ErrCorrupt: the data directory is damaged, or differs from the majority, see Verifier. Remove
	// the member and add it again with an empty directory.
	ErrCorrupt = errors.New("raftstore: data directory is corrupt")
)
