// Package remote runs commands on machines over SSH, and opens connections through them:
//
//	machine, err := remote.Dial(ctx, "172.18.1.1", nil, remote.Config{User: "core", AgentSocket: os.Getenv("SSH_AUTH_SOCK")})
//	if err != nil {
//		return err
//	}
//	defer machine.Close()
//	code, err := machine.Run(ctx, "uptime", remote.Stdio{Out: os.Stdout})
//
// The private keys come from an SSH agent and from files. As in fleet 1.0, the keys of hosts are in a separate
// file in OpenSSH's format, see [KnownHosts].
package remote
