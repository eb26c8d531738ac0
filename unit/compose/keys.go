package compose

import (
	"maps"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/text/usertext"
)

const noMapping = "the key has no mapping to Podman and systemd: remove it, or reset it in an override file"

// collections are the keys at the top whose keys the user chooses.
var collections = []string{"services", "volumes", "networks", "secrets", "configs"}

// knownKeys has the keys that the translation reads, or that have no effect on a running container. The keys
// below a path that is not listed are all known. A "*" stands for a name.
var knownKeys = map[string]string{
	"": "name services volumes networks secrets configs",
	"services.*": `name attach build cap_add cap_drop command configs container_name cpu_shares cpus cpuset depends_on deploy
		develop devices dns dns_opt dns_search entrypoint env_file environment expose extra_hosts group_add healthcheck
		hostname image init ipc labels links logging mem_limit mem_reservation memswap_limit network_mode networks
		oom_score_adj pid pids_limit platform ports privileged profiles pull_policy read_only restart scale secrets
		security_opt shm_size stdin_open stop_grace_period stop_signal sysctls tmpfs tty ulimits user userns_mode uts
		volumes volumes_from working_dir annotations blkio_config cgroup cpu_count cpu_percent cpu_period cpu_quota
		device_cgroup_rules domainname external_links gpus isolation label_file mac_address mem_swappiness oom_kill_disable
		post_start pre_stop pull_refresh_after runtime umask`,
	"services.*.build": `context dockerfile dockerfile_inline args target labels network extra_hosts shm_size no_cache pull
		cache_from cache_to tags platforms secrets ssh additional_contexts`,
	"services.*.configs":                       "source target uid gid mode",
	"services.*.deploy":                        "replicas resources mode labels placement restart_policy update_config rollback_config endpoint_mode",
	"services.*.deploy.resources.limits":       "cpus memory pids",
	"services.*.deploy.resources.reservations": "cpus memory devices",
	"services.*.networks.*":                    "aliases ipv4_address ipv6_address mac_address priority",
	"services.*.volumes":                       "type source target read_only consistency bind volume tmpfs",
	"services.*.volumes.bind":                  "create_host_path propagation selinux",
	"services.*.volumes.volume":                "nocopy",
	"volumes.*":                                "name external driver driver_opts labels",
	"networks.*":                               "name external driver driver_opts labels attachable enable_ipv6 internal ipam",
	"networks.*.ipam":                          "driver config",
	"networks.*.ipam.config":                   "subnet gateway ip_range",
	"secrets.*":                                "name external file environment labels Content",
	"configs.*":                                "name external file content environment labels",
}

// namesInUse returns the names in each collection of a loaded project.
func namesInUse(project *types.Project) map[string][]string {
	return map[string][]string{
		"services": project.ServiceNames(), "volumes": project.VolumeNames(), "networks": project.NetworkNames(),
		"secrets": project.SecretNames(), "configs": project.ConfigNames(),
	}
}

// checkKeys refuses each key of the loaded model that the translation would skip.
func (s *sources) checkKeys(inUse map[string][]string, value any, pattern string, at []string) {
	if list, ok := value.([]any); ok {
		for _, item := range list {
			s.checkKeys(inUse, item, pattern, at)
		}
	}
	mapping, _ := value.(map[string]any)
	for _, key := range slices.Sorted(maps.Keys(mapping)) {
		below := append(slices.Clip(at), key)
		switch known, isListed := knownKeys[pattern]; {
		case key == "#extensions":
			s.checkExtensions(mapping[key], at, pattern == "services.*")
		case knownKeys[pattern+".*"] != "":
			if len(at) > 1 || slices.Contains(inUse[pattern], key) {
				s.checkKeys(inUse, mapping[key], pattern+".*", below)
			}
		case isListed && !slices.Contains(strings.Fields(known), key):
			s.fail(below, noMapping)
		default:
			s.checkKeys(inUse, mapping[key], strings.TrimPrefix(pattern+"."+key, "."), below)
		}
	}
}

// checkExtensions finds an x-fleet that has no effect. At the top it may hold an anchor.
func (s *sources) checkExtensions(value any, at []string, isService bool) {
	mapping, _ := value.(map[string]any)
	for _, key := range slices.Sorted(maps.Keys(mapping)) {
		isAnchor := slices.ContainsFunc(s.documents, func(d document) bool { return child(d.root, key) != nil && child(d.root, key).Anchor != "" })
		switch {
		case key == "x-fleet" && !isService && (at != nil || !isAnchor):
			s.fail(append(slices.Clip(at), key), "it has no effect here: put it directly into a service")
		case key != "x-fleet" && isService && usertext.Suggest(key, []string{"x-fleet"}) != "":
			s.warn(append(slices.Clip(at), key), `it is ignored, did you mean "x-fleet"?`)
		}
	}
}
