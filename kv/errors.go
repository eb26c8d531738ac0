package kv

import (
	"errors"
	"fmt"
)

// Code is an error code of the v2 API.
type Code int

// The error codes of the v2 API.
const (
	CodeKeyNotFound        Code = 100
	CodeCompareFailed      Code = 101
	CodeNotFile            Code = 102
	CodeNotDir             Code = 104
	CodeKeyExists          Code = 105
	CodeReservedKey        Code = 106
	CodeRootReadOnly       Code = 107
	CodeDirNotEmpty        Code = 108
	CodeUnauthorized       Code = 110
	CodeLeaseNotFound      Code = 120 // not in etcd
	CodePrevValueRequired  Code = 201
	CodeTTLNaN             Code = 202
	CodeIndexNaN           Code = 203
	CodeInvalidField       Code = 209
	CodeInvalidForm        Code = 210
	CodeRefreshValue       Code = 211
	CodeRefreshTTLRequired Code = 212
	CodeRaftInternal       Code = 300
	CodeLeaderElection     Code = 301
	CodeWatcherCleared     Code = 400
	CodeHistoryCleared     Code = 401
)

// messages holds the message of each code in the HTTP API.
var messages = map[Code]string{
	CodeKeyNotFound:        "Key not found",
	CodeCompareFailed:      "Compare failed",
	CodeNotFile:            "Not a file",
	CodeNotDir:             "Not a directory",
	CodeKeyExists:          "Key already exists",
	CodeReservedKey:        "The prefix of given key is a keyword in etcd",
	CodeRootReadOnly:       "Root is read only",
	CodeDirNotEmpty:        "Directory not empty",
	CodeUnauthorized:       "The request requires user authentication",
	CodeLeaseNotFound:      "Lease not found",
	CodePrevValueRequired:  "PrevValue is Required in POST form",
	CodeTTLNaN:             "The given TTL in POST form is not a number",
	CodeIndexNaN:           "The given index in POST form is not a number",
	CodeInvalidField:       "Invalid field",
	CodeInvalidForm:        "Invalid POST form",
	CodeRefreshValue:       "Value provided on refresh",
	CodeRefreshTTLRequired: "A TTL must be provided on refresh",
	CodeRaftInternal:       "Raft Internal Error",
	CodeLeaderElection:     "During Leader Election",
	CodeWatcherCleared:     "watcher is cleared due to etcd recovery",
	CodeHistoryCleared:     "The event in requested index is outdated and cleared",
}

// Message returns the text of the code in error responses of the v2 API.
func (c Code) Message() string { return messages[c] }

// Error is an error of the key space. errors.Is compares only the Code, so an Error
// matches the sentinel with the same code.
type Error struct {
	Code Code
	// Cause is the key, field or comparison that caused the error.
	Cause string
	// Index is the store index at the time of the error, or 0 if the request did
	// not reach the store.
	Index uint64
	// Err is the underlying error, if any. The HTTP API does not send it.
	Err error
}

// Sentinels for errors.Is. Except for ErrInternal, the failed operation has changed
// nothing, and an immediate retry fails again.
var (
	ErrKeyNotFound        = &Error{Code: CodeKeyNotFound}
	ErrCompareFailed      = &Error{Code: CodeCompareFailed}
	ErrNotFile            = &Error{Code: CodeNotFile}
	ErrNotDir             = &Error{Code: CodeNotDir}
	ErrKeyExists          = &Error{Code: CodeKeyExists}
	ErrRootReadOnly       = &Error{Code: CodeRootReadOnly}
	ErrDirNotEmpty        = &Error{Code: CodeDirNotEmpty}
	ErrUnauthorized       = &Error{Code: CodeUnauthorized}
	ErrLeaseNotFound      = &Error{Code: CodeLeaseNotFound}
	ErrPrevValueRequired  = &Error{Code: CodePrevValueRequired}
	ErrRefreshValue       = &Error{Code: CodeRefreshValue}
	ErrRefreshTTLRequired = &Error{Code: CodeRefreshTTLRequired}
	// ErrHistoryCleared: the next change of the watch is no longer in the history. Get
	// the key again, and start a new watch from Event.Index+1.
	ErrHistoryCleared = &Error{Code: CodeHistoryCleared}
	// ErrInternal: the cluster failed, for example because it has no leader. The
	// outcome of a write is unknown unless the error also matches ErrNotApplied.
	ErrInternal = &Error{Code: CodeRaftInternal}
)

// ErrNotApplied: the write did not and will not take place; a retry is safe.
var ErrNotApplied = errors.New("write was not applied")

// ErrOutcomeUnknown: the write may have taken place, or may still do so. Read the key
// before a retry, or make the write conditional.
var ErrOutcomeUnknown = errors.New("outcome of write unknown")

// Errors of requests that add, change or remove a member. The failed request has changed
// nothing, and an immediate retry fails again.
var (
	// ErrMemberExists: another member already has one of the peer URLs.
	ErrMemberExists = errors.New("membership: peerURL exists")
	// ErrMemberNotFound: no member has this ID.
	ErrMemberNotFound = errors.New("membership: no such member")
	// ErrMemberRemoved: the member was removed from the cluster. If it is running, it
	// stops with this error. Its data directory can then be deleted.
	ErrMemberRemoved = errors.New("membership: member was permanently removed")
)

// Error returns code, message, cause and index in the format of etcd's client:
// "100: Key not found (/a) [7]".
func (e *Error) Error() string {
	s := fmt.Sprintf("%d: %s (%s) [%d]", int(e.Code), e.Code.Message(), e.Cause, e.Index)
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

// Is reports whether target is an Error of the same code.
func (e *Error) Is(target error) bool {
	t, ok := target.(*Error)
	return ok && t.Code == e.Code
}

// Unwrap returns the underlying error.
func (e *Error) Unwrap() error { return e.Err }

// WatchError is the error that ends a watch. Err is the reason: the context's error,
// ErrHistoryCleared, or a failure of the connection or member.
type WatchError struct {
	// Resume is the index at which to continue. Start a new watch with this value in
	// WatchOptions.From, and no change is lost.
	Resume uint64
	Err    error
}

// Error names the index to resume from.
func (e *WatchError) Error() string {
	return fmt.Sprintf("watch ended, resume from index %d: %v", e.Resume, e.Err)
}

// Unwrap returns the reason.
func (e *WatchError) Unwrap() error { return e.Err }
