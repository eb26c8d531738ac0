package cloudconfig

import (
	"slices"
	"strings"
)

// This file has the keys of cloud-init that this package does not apply.

const skippedAtTop = `allow_public_ssh_keys allow_userdata ansible apk_repos apt apt_pipelining apt_reboot_if_required apt_update
	apt_upgrade authkey_hash autoinstall byobu_by_default ca_certs chef cloud_config_modules cloud_final_modules cloud_init_modules
	create_hostname_file datasource datasource_list device_aliases disable_ec2_metadata disable_root disable_root_opts disk_setup
	drivers fan fs_setup groups growpart grub_dpkg keyboard landscape launch_index locale locale_configfile lxd manage_resolv_conf
	manual_cache_clean mcollective merge_how merge_type migrate mount_default_fields mounts network no_ssh_fingerprints ntp output
	package_reboot_if_required phone_home power_state prefer_fqdn_over_hostname preserve_hostname puppet random_seed reporting
	resize_rootfs resolv_conf rh_subscription rsyslog salt_minion snap spacewalk ssh ssh_deletekeys ssh_fp_console_blacklist
	ssh_genkeytypes ssh_key_console_blacklist ssh_keys ssh_publish_hostkeys ssh_quiet_keygen swap system_info ubuntu_advantage
	ubuntu_pro updates user vendor_data wireguard yum_repo_dir yum_repos zypper`

const skippedOfUser = "create_groups doas expiredate inactive selinux_user snapuser ssh_redirect_user"

// isKeyOfCloudInit reports whether cloud-init knows a key of the mapping with a path, such as "users[0]".
func isKeyOfCloudInit(path, key string) bool {
	var known string
	switch list, _, _ := strings.Cut(path, "["); list {
	case "":
		known = skippedAtTop
	case "users":
		known = skippedOfUser
	case "write_files":
		known = "source"
	}
	return slices.Contains(strings.Fields(known), key)
}

// insteadOf returns another way to the effect of such a key, or "".
func insteadOf(key string) string {
	switch key {
	case "mounts", "swap", "ntp", "locale", "apt":
		return "use runcmd or a unit"
	case "groups":
		return "list the groups under each user"
	case "ca_certs":
		return "use write_files"
	}
	return ""
}
