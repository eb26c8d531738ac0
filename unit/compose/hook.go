package compose

import (
	"maps"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"
)

// addHooks runs the commands of post_start and pre_stop in the container. systemd also runs ExecStop= after the
// container has ended by itself, so a failure there must not count.
func (s service) addHooks() {
	if s.isJob(s.c.Name) && len(s.c.PostStart) > 0 {
		s.refuse("post_start", "the service is a job, so it has ended when it counts as started: put the command into its own")
	}
	for _, h := range s.c.PostStart {
		s.words("post_start", "Service.ExecStartPost", s.hookCommand("podman", h)...)
	}
	for _, h := range s.c.PreStop {
		s.words("pre_stop", "Service.ExecStop", s.hookCommand("-podman", h)...)
	}
}

func (s service) hookCommand(program string, h types.ServiceHook) []string {
	words := []string{program, "exec"}
	if h.User != "" {
		words = append(words, "--user="+h.User)
	}
	if h.Privileged {
		words = append(words, "--privileged")
	}
	if h.WorkingDir != "" {
		words = append(words, "--workdir="+h.WorkingDir)
	}
	variables := h.Environment.Resolve(s.translator.variable).ToMapping()
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		words = append(words, "--env="+name+"="+variables[name])
	}
	return slices.Concat(words, []string{s.container()}, h.Command)
}
