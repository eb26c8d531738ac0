package mvcc

import "errors"

// An Error is the reason why the store has refused a request. The request has changed nothing. The text is
// the one of etcd, without the prefix "etcdserver: ".
//
// Other errors come from the cluster. After those, a write may or may not have been applied, unless
// the error matches kv.ErrNotApplied.
type Error string

// Error returns the text.
func (e Error) Error() string { return string(e) }

// Errors of keys, leases and watches.
const (
	ErrEmptyKey       Error = "key is not provided"
	ErrKeyNotFound    Error = "key not found"
	ErrValueProvided  Error = "value is provided"
	ErrLeaseProvided  Error = "lease is provided"
	ErrTooManyOps     Error = "too many operations in txn request"
	ErrDuplicateKey   Error = "duplicate key given in txn request"
	ErrInvalidSort    Error = "invalid sort option"
	ErrTooLarge       Error = "request is too large"
	ErrCompacted      Error = "mvcc: required revision has been compacted"
	ErrFutureRevision Error = "mvcc: required revision is a future revision"
	ErrNoSpace        Error = "mvcc: database space exceeded"
	ErrCorrupt        Error = "corrupt cluster"
	ErrLeaseNotFound  Error = "requested lease not found"
	ErrLeaseExists    Error = "lease already exists"
	ErrTTLTooLarge    Error = "too large lease TTL"
	ErrEmptyWatch     Error = "mvcc: watcher range is empty"
	ErrDuplicateWatch Error = "mvcc: duplicate watch ID provided on the WatchStream"
	ErrNotEmpty       Error = "the store is not empty"
)

// Errors of access control. Only the clients of package kv/rpc have users.
const (
	ErrPermissionDenied     Error = "permission denied"
	ErrUserEmpty            Error = "user name is empty"
	ErrUserExists           Error = "user name already exists"
	ErrUserNotFound         Error = "user name not found"
	ErrRoleEmpty            Error = "role name is empty"
	ErrRoleExists           Error = "role name already exists"
	ErrRoleNotFound         Error = "role name not found"
	ErrRoleNotGranted       Error = "role is not granted to the user"
	ErrPermissionNotGranted Error = "permission is not granted to the role"
	ErrNoRootUser           Error = "root user does not exist"
	ErrNoRootRole           Error = "root user does not have root role"
	ErrInvalidAccessChange  Error = "invalid auth management"
)

const (
	errAmbiguous Error = "an Op has several fields set"
	errMalformed Error = "malformed command"
)

// ErrClosed is the error of a Store that is not open.
var ErrClosed = errors.New("mvcc: not open")
