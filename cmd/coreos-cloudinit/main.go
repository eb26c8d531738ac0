// Command coreos-cloudinit configures a machine at boot. It finds the user-data and the meta-data
// of the platform and applies them. Flags, messages and exit statuses are the same as in
// coreos-cloudinit 1.x.
//
//	coreos-cloudinit -validate -from-file=config.yaml
//	coreos-cloudinit -dry-run -from-file=config.yaml
//	coreos-cloudinit -from-configdrive=/media/configdrive
//
// The exit status is 0 if the whole configuration was applied, 1 if something failed, and 2 if
// the command line is wrong. With -validate it is 1 if the report has any entry. The log goes to
// standard error.
//
// # Removing
//
// By default the program removes nothing. With -prune it compares the configuration with the
// earlier version from the same source. It removes the files, units and keys that only the earlier
// version contains. Users are disabled, not deleted. Each file, URL and platform is a separate
// source. If the user-data is empty, the program removes nothing.
//
// # Failures
//
// The flag -timeout limits all downloads together. If the meta-data cannot be fetched and
// the user-data contains addresses such as $private_ipv4, the program sets only the host
// name, users and keys, so that users can log in.
//
// # Images
//
// With -root the program configures the image of another machine. It starts no units. Instead, it
// enables units that have the command start, and writes runtime units and service options to
// /etc, so that they exist at the first boot. It skips steps that are impossible in an image,
// such as scripts, and logs them.
//
// # Config drives
//
// Write the user-data in a file to a config drive:
//
//	coreos-cloudinit -write-config-drive core1.iso -hostname core1 -from-file=config.yaml
//
// Write the config drives of a whole cluster from one template:
//
//	coreos-cloudinit -render-cluster 3 -from-file=cluster.yaml -out drives \
//	    -name-prefix core -address-first 192.168.15.101 -ssh-key ~/.ssh/id_ed25519.pub
//
// This writes NAME.yaml and NAME.iso for each machine. In the template, <HOSTNAME> and <IP> are
// the name and the address of the machine. A line with <SSH_KEY> is repeated for each key.
// <INITIAL_CLUSTER> lists all machines, for etcd's option initial-cluster. Instead of this list,
// etcd can use a discovery service. With -discovery URL, the program creates a token at this
// service. <DISCOVERY> is the URL of the token, and <TOKEN> its last part.
//
// With the line "strake: <STRAKE>", the machines form a cluster of strake instead. Their files then
// contain join tokens, which expire after -token-ttl.
package main

import "github.com/strakeproject/strake/cmd/internal/cloudinit"

func main() { cloudinit.Main() }
