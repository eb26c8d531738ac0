package unit

import "context"

// Command is a command that a user runs in a unit.
type Command struct {
	Args []string `json:"args"`
	// AsMain gives Args to the entry point of a service, in place of its command. Args may then be empty. It works only
	// in a unit with [ComposeService.OneOff].
	AsMain bool `json:"asMain,omitempty"`
	// Env has further variables, as NAME=VALUE.
	Env []string `json:"env,omitempty"`
	// Container chooses one of the containers of a pod or a .kube file.
	Container string `json:"container,omitempty"`
	// Terminal gives the command a terminal in place of its three streams.
	Terminal bool `json:"terminal,omitempty"`
}

// Enterer is a Runner that can run a command in a loaded unit: in its container, or as the user of a service
// with its variables.
type Enterer interface {
	// Enter returns the program and the arguments that do so. That program passes on the streams and the exit status.
	Enter(ctx context.Context, name string, c Command) (argv []string, err error)
}
