// Package rbac has the users and roles of the etcd v3 API. Package mvcc stores them as JSON and enforces them,
// rpc changes them, and snapfile converts them.
package rbac

// Root is the name of the role that may do everything, and of the user that must have this role.
const Root = "root"

// Access has the users and roles. They are separate from those of the v2 API.
type Access struct {
	Enabled  bool
	Revision uint64 // begins at 1, and grows with each change
	Users    map[string]User
	Roles    map[string][]Permission // each is ordered by key
}

// User is a user.
type User struct {
	Hash  []byte   // of the password, by bcrypt; empty if the user needs a certificate
	Roles []string // sorted
}

// Permission allows reading or writing the keys of a span, see mvcc.Span.
type Permission struct {
	Key, End []byte
	Rights   Rights
}

// Rights is a set of Read and Write.
type Rights uint8

// The rights. The values are stored.
const (
	Read Rights = 1 << iota
	Write
)

// Change is one change of the users and roles. Each Action names the fields that it uses.
type Change struct {
	Action     Action
	User, Role string     `json:",omitempty"`
	Hash       []byte     `json:",omitempty"`
	Permission Permission `json:",omitzero"`
}

// Action is the kind of an Change.
type Action string

// The actions. The values are stored in the log.
const (
	Enable           Action = "enable"
	Disable          Action = "disable"
	AddUser          Action = "add-user"          // User, Hash
	DeleteUser       Action = "delete-user"       // User
	SetPassword      Action = "set-password"      // User, Hash
	GrantRole        Action = "grant-role"        // User, Role
	RevokeRole       Action = "revoke-role"       // User, Role
	AddRole          Action = "add-role"          // Role
	DeleteRole       Action = "delete-role"       // Role
	GrantPermission  Action = "grant-permission"  // Role, Permission
	RevokePermission Action = "revoke-permission" // Role, Key and End of Permission
)
