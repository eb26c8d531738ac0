package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/internal/host/machineid"
	"github.com/strakeproject/strake/schedule/api/tunnel"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

// remoteConfig returns the SSH configuration from the flags.
func (a *app) remoteConfig() tunnel.Config {
	cfg := tunnel.Config{
		User:               a.SSHUsername,
		Hosts:              tunnel.KnownHosts{Path: a.KnownHostsFile, Ask: a.askYes, Out: a.err},
		InsecureSkipVerify: !a.StrictHostKeys,
		Via:                a.tunnel,
		Timeout:            time.Duration(a.SSHTimeout * float64(time.Second)),
	}
	if term.IsTerminal(int(a.in.Fd())) {
		cfg.AskPassphrase = a.askPassphrase
	}
	return cfg
}

// askYes reads the answer to the question about a host key.
func (a *app) askYes() bool {
	answer := strings.ToLower(strings.TrimSpace(terminal.ReadLine(a.in)))
	return answer == "yes" || answer == "y"
}

// askPassphrase reads the passphrase of a key file from the terminal.
func (a *app) askPassphrase(path string) ([]byte, error) {
	fmt.Fprintf(a.err, "Enter passphrase for key '%s': ", path)
	defer a.note("")
	return term.ReadPassword(int(a.in.Fd()))
}

// openTunnel connects to the host in --tunnel.
func (a *app) openTunnel(ctx context.Context) error {
	if a.tunnel != nil {
		return nil
	}
	var err error
	a.tunnel, err = tunnel.Dial(ctx, a.Tunnel, a.remoteConfig())
	if err != nil {
		return fmt.Errorf("failed initializing SSH client: %w", err)
	}
	return nil
}

// sshPort is the flag of commands that connect to machines with SSH.
type sshPort struct {
	SSHPort int `name:"ssh-port" default:"22" placeholder:"N" help:"Port of the SSH server."`
}

// dialSSH connects to a machine with SSH. It opens one connection at a time, because it may
// prompt for a passphrase or about a host key.
func (a *app) dialSSH(ctx context.Context, ip string, port int) (*tunnel.Client, error) {
	a.dialing.Lock()
	defer a.dialing.Unlock()
	return tunnel.Dial(ctx, net.JoinHostPort(ip, strconv.Itoa(port)), a.remoteConfig())
}

// runOn runs a command on a machine and returns its exit code. It uses SSH, unless fleetctl runs on
// that machine.
func (a *app) runOn(ctx context.Context, id string, port int, command []string, out, stderr io.Writer) (int, error) {
	if local, err := machineid.Read("/"); err == nil && local == id {
		cmd := exec.CommandContext(ctx, command[0], command[1:]...)
		cmd.Stdout, cmd.Stderr = out, stderr
		err := cmd.Run()
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			return exit.ExitCode(), nil
		}
		return 0, err
	}
	ip := a.machine(ctx, id).PrimaryIP
	if ip == "" {
		return 0, errors.New("could not determine address of machine")
	}
	machine, err := a.dialSSH(ctx, ip, port)
	if err != nil {
		return 0, fmt.Errorf("unable to SSH to remote host: %w", err)
	}
	defer machine.Close()
	return machine.Run(ctx, tunnel.Quote(command...), tunnel.Stdio{Out: out, Err: stderr})
}

type sshCmd struct {
	sshPort
	ForwardAgent bool     `short:"A" help:"Forward the SSH agent to the machine."`
	Machine      string   `placeholder:"NAME" help:"Host name, machine ID or unique prefix."`
	Unit         string   `placeholder:"UNIT" help:"Connect to the machine of this unit."`
	Args         []string `arg:"" optional:"" name:"args" help:"Machine or unit, unless set with a flag, and the command with its arguments."`
}

// Run runs a command on a machine. fleetctl exits with the exit code of the command.
func (c *sshCmd) Run(ctx context.Context, a *app) error {
	switch {
	case c.Machine != "" && c.Unit != "":
		return a.fail("Both machine and unit flags provided, please specify only one.")
	case c.Machine == "" && c.Unit == "" && len(c.Args) == 0:
		return a.fail("Unable to proceed: one machine or unit must be provided")
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	id, command, err := c.find(ctx, a)
	if err != nil {
		return a.fail("Unable to proceed: %v", err)
	}
	address := a.machine(ctx, id).PrimaryIP
	if address == "" && a.named(ctx, id)[id].Down {
		return a.fail("Unable to proceed: machine %s is down", a.nameColumn(ctx, id))
	}
	if address == "" {
		return a.fail("Could not determine address of machine.")
	}
	return c.run(ctx, a, address, strings.Join(command, " "))
}

// find returns the ID of the machine, and the command. As in fleet 1.0, the ID prefix of a registered machine
// and the name of a unit come before the name of a machine.
func (c *sshCmd) find(ctx context.Context, a *app) (id string, command []string, err error) {
	if c.Unit != "" {
		id, err := machineOf(ctx, a, c.Unit, false)
		return id, c.Args, err
	}
	names, err := a.api.Names(ctx)
	if err != nil {
		return "", nil, err
	}
	arg, command := c.Machine, c.Args
	if arg == "" {
		arg, command = c.Args[0], c.Args[1:]
	}
	id, notMachine := names.Find(arg + "...")
	isPrefix := notMachine == nil && !names[id].Down
	if !isPrefix {
		id, notMachine = names.Find(arg)
	}
	if c.Machine != "" {
		return id, command, notMachine
	}
	switch home, notUnit := machineOf(ctx, a, arg, !errors.Is(notMachine, record.ErrMachineNotFound)); {
	case notUnit == nil && isPrefix:
		return "", nil, fmt.Errorf("ambiguous argument, both machine and unit found for `%s`.\nPlease use flag `-m` or `-u` to refine the search", arg)
	case notUnit == nil:
		return home, command, nil
	case !errors.Is(notMachine, record.ErrMachineNotFound):
		return id, command, notMachine
	case !errors.Is(notUnit, registry.ErrUnitNotFound):
		return "", nil, notUnit
	}
	return "", nil, errors.New("could not find matching unit or machine")
}

// machineOf returns the ID of the machine of a unit, or "" if it has none. The name of a machine is no short name of a unit.
func machineOf(ctx context.Context, a *app, name string, isMachine bool) (string, error) {
	if isMachine {
		name = unitName(name)
	}
	s, err := nameFlags{}.resolver(a).ResolveOne(ctx, name)
	switch {
	case errors.Is(err, registry.ErrUnitNotFound):
		return "", registry.ErrUnitNotFound
	case err != nil:
		return "", err
	case s.Units[0].IsGlobal():
		return "", errors.New("global units unsupported")
	}
	return s.Units[0].MachineID, nil
}

// run runs the command at an address. An empty command starts a shell.
func (c *sshCmd) run(ctx context.Context, a *app, address, command string) error {
	machine, err := a.dialSSH(ctx, address, c.SSHPort)
	if err != nil {
		return a.fail("Failed building SSH client: %v", err)
	}
	defer machine.Close()
	std := tunnel.Stdio{In: a.in, Out: a.out, Err: a.err, ForwardAgent: c.ForwardAgent}
	if command == "" && term.IsTerminal(int(a.in.Fd())) {
		std.Terminal = a.in
	}
	code, err := machine.Run(ctx, command, std)
	switch {
	case err != nil:
		return a.fail("Failed running command over SSH: %v", err)
	case code != 0:
		return exitCode(code)
	}
	return nil
}

type fdForwardCmd struct {
	Sockets []string `arg:"" optional:"" name:"socket" help:"Path of the socket."`
}

// Run copies stdin to a Unix socket and the socket to stdout, until one of them ends. With
// --tunnel, fleetctl runs this command on the remote host over SSH to reach the socket of
// fleetd there.
func (c *fdForwardCmd) Run(ctx context.Context, a *app) error {
	if len(c.Sockets) != 1 {
		return a.fail("Provide a single argument")
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", c.Sockets[0])
	if err != nil {
		return a.fail("Failed dialing remote address: %v", err)
	}
	defer conn.Close()
	ended := make(chan error, 2)
	for _, dir := range []struct {
		to   io.Writer
		from io.Reader
	}{{conn, a.in}, {a.out, conn}} {
		go func() {
			_, err := io.Copy(dir.to, dir.from)
			ended <- err
		}()
	}
	select {
	case err = <-ended:
	case <-ctx.Done():
	}
	if err != nil {
		return a.fail("Failed forwarding: %v", err)
	}
	return nil
}

type verifyCmd struct {
	Units []string `arg:"" optional:"" name:"unit" help:"Units."`
}

// Run prints that the command is deprecated.
func (c *verifyCmd) Run(a *app) error {
	a.note(`Command "verify" is deprecated, it verifies nothing`)
	a.note("WARNING: The signed/verified units feature is DEPRECATED and cannot be used.")
	return exitCode(2)
}
