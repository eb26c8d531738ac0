// Package cloudconfig reads the configuration that a machine gets at boot, and applies it.
// The configuration is a cloud-config: a YAML document with users, SSH keys, files, systemd
// units and options of etcd, fleet, flannel and locksmith.
//
//	config, err := cloudconfig.Parse(text) // "#cloud-config\nhostname: node1\n"
//	if err != nil {
//		log.Print(err) // config still contains the valid values
//	}
//	root, err := os.OpenRoot(dir) // the root directory of an image
//	if err != nil {
//		log.Fatal(err)
//	}
//	plan, err := cloudconfig.NewPlan(config, root.FS(), cloudconfig.Options{Image: true})
//	if err != nil {
//		log.Fatal(err)
//	}
//	fmt.Print(plan) // the steps, with a diff for each file
//	err = cloudconfig.Apply(ctx, plan, cloudconfig.Machine{Root: dir})
//
// Other functions:
//
//   - [Validate] checks user-data and returns a [Report] with line numbers and hints.
//   - [Read] is Parse for any user-data: scripts, gzip, base64 and MIME multipart. It also
//     replaces variables such as $private_ipv4 with addresses.
//   - [Marshal] writes a Config as a cloud-config.
//   - [Merge] merges several Configs, for example those of user-data and meta-data.
//
// Only [Apply] changes the machine. The other functions read only the files in the fs.FS that the
// caller provides.
//
// # Errors
//
// Parse and Read omit an invalid value. They return all valid values, and an error with the line
// of the invalid one. So users can log in even if a unit contains a mistake. Unknown keys and
// values of a wrong type are ignored without an error, as in coreos-cloudinit 1.x. Validate
// reports them as warnings.
//
// If a step of a plan fails, Apply continues with the next step. The returned error contains the
// errors of all failed steps. A step that starts a unit succeeds even if the unit then fails: the
// result of the unit is in Result.Detail.
//
// # Keys
//
// These keys are at the top level, beside the section coreos:
//
//	hostname             host name
//	fqdn                 host name with domain, for /etc/hosts
//	manage_etc_hosts     true: add the host name to /etc/hosts; localhost: overwrite /etc/hosts
//	ssh_authorized_keys  SSH keys of the default user, see Options
//	users                list of users; the text "default" is the default user
//	password             initial password of the default user
//	chpasswd             initial passwords; they expire at the first login unless expire is false
//	ssh_pwauth           enable or disable password logins in sshd
//	write_files          list of files
//	bootcmd              commands that run at each boot, before other services start
//	runcmd               commands that run once
//	packages             packages for apt-get, installed before runcmd
//	package_update       refresh the package lists
//	package_upgrade      upgrade all packages
//	strake               start or join a cluster, see Strake
//
// A user has the keys name, passwd (a hash), plain_text_passwd, lock_passwd, gecos, homedir,
// no_create_home, primary_group, groups (a list, or text with commas), no_user_group, system,
// no_log_init, shell, uid, sudo and ssh_authorized_keys. The key ssh_import_id is an error.
//
// A file has the keys path, content, encoding, permissions, owner, append and defer. With
// append, the content is added only once. With defer, the file is written after the packages
// are installed.
//
// The units coreos-cloudinit-bootcmd-N.service and coreos-cloudinit-runcmd-N.service run the
// commands and install the packages. N is a hash of Options.Name, because a machine can have
// several configurations. The output is in the journal. If a reboot interrupts runcmd, its
// commands do not run again.
//
// # YAML
//
// A dash in a key is the same as an underscore. Booleans and integers follow YAML 1.1 (yes,
// off, 0644). Text values are taken literally, so that "permissions: 0644" and
// "reboot-strategy: off" need no quotes. Only the first YAML document is read. If a mapping
// contains a key twice, lists are concatenated, and for other values the last one wins.
//
// # Repeated runs
//
// A machine applies its configuration at every boot. A plan contains only the differences between
// the machine and the configuration. So a second run changes no files and no users. It can start
// a unit that has stopped.
//
//   - Files are compared by content, permissions and owner.
//   - An active service is restarted if its unit file, drop-ins or options change.
//   - Commands such as restart run once per boot, and again if the files of the unit change.
//   - If a user existed before the first run, only its password and SSH keys change.
//
// # Removal
//
// By default, Apply removes no files, units or users that are missing in a new version of the
// configuration, as in coreos-cloudinit 1.x. Otherwise a shorter configuration could remove the
// network or the users of a machine. SSH keys are an exception: the new keys of a user replace
// the keys in the old version of the configuration.
//
// With Options.Prune, a plan also removes what an earlier version of the same configuration
// created: unmodified files, masks, enabled units and SSH keys. It stops a service before it
// removes the unit file. It disables users instead of removing them. To keep the machine
// reachable, it keeps all users and keys if the configuration contains no key and no password, or
// if Apply fails to set one of them.
//
// # State file
//
// Apply records what it creates in a JSON file, WORKSPACE/state/NAME.json. Each configuration of
// the machine has its own file, see Options.Name. A configuration never removes files, units or
// users of another one. An invalid file is renamed to NAME.json.damaged. The members are:
//
//	version    1
//	files      path -> sha256 of the content, made (Apply created the file), owner
//	links      path -> target
//	users      name -> disabled, unfinished (useradd was interrupted)
//	keys       user -> names of key sets
//	authorized user -> SSH keys in the configuration
//	enabled    unit -> "/etc" or "/run"
//	done       "restart a.service" -> boot ID of the kernel
//
// Apply can be killed at any time, for example by a power failure. The next run completes users
// that an interrupted useradd created only in part. It also removes lock files and temporary
// files.
//
// # Order
//
// A plan has this order:
//
//  1. host name
//  2. users with groups and passwords, then their SSH keys
//  3. with Options.Prune: stop and disable obsolete units
//  4. write_files, /etc/oem-release, update.conf, /etc/hosts, /etc/environment
//  5. unit files, drop-ins and masks
//  6. removal of obsolete files
//  7. enable units, reload systemd, restart systemd-networkd
//  8. unit commands, in the order of the units
//  9. scripts
package cloudconfig
