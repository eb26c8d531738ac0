package strake

import "github.com/alecthomas/kong"

// groupTitles returns the headings of the help, by the tag "group" in cli.
func groupTitles() kong.Groups {
	return kong.Groups{
		"daily":    "See how the cluster is:",
		"setup":    "Set up a cluster:",
		"backup":   "Back up and recover:",
		"machines": "Maintain the machines:",
		"os":       "Run Strake's operating system:",
		"host":     "Configure this machine:",
	}
}

// The methods below give kong the examples for the help of a command, and for the man page.

func (*statusCmd) Help() string {
	return `Example:

  # Show the applications, the machines, and each problem with its next step.
  strake status`
}

func (*upCmd) Help() string {
	return `Examples:

  # Start the cluster, and print the join command for the next machine.
  strake up

  # Do the same on a machine behind 1:1 NAT.
  strake up --advertise-address 203.0.113.1`
}

func (*joinCmd) Help() string {
	return `Example:

  # Join with the address and the token that "strake up" has printed.
  strake join 203.0.113.1 S1.XXXX`
}

func (*tokenCmd) Help() string {
	return `Example:

  # Print a join command that is valid for one day.
  strake token --ttl 24h`
}

func (*httpsCmd) Help() string {
	return `Examples:

  # Serve on each rented server, with certificates from Let's Encrypt.
  strake https --all-machines --acme admin@example.com

  # Serve on one floating address in your own network.
  strake https 10.0.0.100 --acme admin@example.com`
}

func (*grantAddCmd) Help() string {
	return `Example:

  # Let Ann deploy from her own computer.
  strake grant add ann --role admin > ann.token`
}

func (*backupCmd) Help() string {
	return `Examples:

  # Keep hourly backups of the store and of all volumes, after "strake recovery-key".
  strake backup --to s3:https://s3.example.com/strake --env-file s3.env

  # Write one backup of the store, without volumes.
  strake backup backup.age`
}

func (*recoveryKeyCmd) Help() string {
	return `Example:

  # Save the key. Keep it outside the cluster, apart from the backups.
  strake recovery-key > key`
}

func (*restoreCmd) Help() string {
	return `Examples:

  # Start again from a repository.
  strake restore --from s3:https://s3.example.com/strake --env-file s3.env --key-file key

  # Only try that, beside the live cluster.
  strake restore --drill --from s3:https://s3.example.com/strake --env-file s3.env --key-file key

  # Start again from a backup of the store.
  strake restore --key-file key backup.age`
}

func (*recoverCmd) Help() string {
	return `Example:

  # Run this on a machine that is left. The command asks before it acts.
  strake recover`
}

func (*upgradeCmd) Help() string {
	return `Examples:

  # Upgrade all machines.
  strake upgrade ./strake-new

  # Try the new version on the machine m3 first.
  strake upgrade --only m3 ./strake-new`
}

func (*removeCmd) Help() string {
	return `Example:

  # Remove the machine m3, which will not return.
  strake remove m3`
}
