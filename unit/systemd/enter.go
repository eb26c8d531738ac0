//go:build linux

package systemd

import (
	"context"
	"fmt"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// Enter implements [unit.Enterer] with systemd-run. The command has the user, the variables, the credentials and the
// folders of a service, but not its limits. The service need not run. If it does, its end also ends the command.
func (r *Runner) Enter(ctx context.Context, name string, c unit.Command) ([]string, error) {
	r.mu.Lock()
	isLoaded := r.units[name] != nil
	slice := r.slice
	r.mu.Unlock()
	if !isLoaded {
		return nil, &unit.RunError{Op: "enter", Unit: name, Err: unit.ErrNotLoaded}
	}
	if unit.Name(name).Suffix() != ".service" || c.Container != "" {
		return nil, fmt.Errorf("%s has no container: name a service, or a unit with containers", name)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	service, err := r.connection().GetUnitTypePropertiesContext(ctx, name, "Service")
	if err != nil {
		return nil, &unit.RunError{Op: "enter", Unit: name, Err: err}
	}
	argv := []string{"env", "SYSTEMD_TINT_BACKGROUND=0", "systemd-run", "--quiet", "--wait", "--collect", "--service-type=exec", "--description=Command in " + name}
	argv = append(argv, map[bool]string{true: "--pty", false: "--pipe"}[c.Terminal])
	if r.cfg.User {
		argv = append(argv, "--user")
	}
	set := func(key string, value any) { argv = append(argv, fmt.Sprint("--property=", key, "=", value)) }
	if slice != "" {
		set("Slice", slice)
	}
	set("JoinsNamespaceOf", name)
	set("IgnoreSIGPIPE", false) // as in a terminal: otherwise "yes | head" complains
	set(map[bool]string{true: "PartOf", false: "BindsTo"}[service["MainPID"] == uint32(0)], name)
	for key := range strings.FieldsSeq(`User Group SupplementaryGroups DynamicUser WorkingDirectory RootDirectory PrivateTmp PrivateNetwork
		StateDirectory CacheDirectory LogsDirectory Environment EnvironmentFiles LoadCredential
		ConfigurationDirectory UMask StateDirectoryMode CacheDirectoryMode LogsDirectoryMode ConfigurationDirectoryMode`) {
		switch value := service[key].(type) {
		case string:
			if value != "" {
				set(key, strings.Replace("^"+value, "^!", "^-", 1)[1:]) // systemd reports an optional folder with "!"
			}
		case bool:
			set(key, value)
		case uint32: // without its mode, systemd would open a folder to all users
			set(key, fmt.Sprintf("%04o", value))
		case []string:
			for _, text := range value {
				if key == "Environment" {
					argv = append(argv, "--setenv="+text)
				} else {
					set(key, text)
				}
			}
		case [][]any:
			for _, pair := range value {
				if key == "LoadCredential" {
					set(key, fmt.Sprint(pair[0], ":", pair[1]))
				} else {
					set("EnvironmentFile", fmt.Sprint(map[any]string{true: "-"}[pair[1]], pair[0]))
				}
			}
		}
	}
	if dirs, _ := service["RuntimeDirectory"].([]string); len(dirs) > 0 && !r.cfg.User { // with the setting, the end of the command would delete them
		argv = append(argv, "--setenv=RUNTIME_DIRECTORY=/run/"+strings.Join(dirs, ":/run/"))
	}
	for _, text := range c.Env {
		argv = append(argv, "--setenv="+text)
	}
	// The shell searches the PATH of the service. It outlives the command, because systemd would call its death
	// by SIGTERM or SIGPIPE a success.
	argv = append(argv, "--", "/bin/sh", "-c", `trap : HUP INT QUIT TERM; exec 3>&2 2>/dev/null; (exec "$$@" 2>&3 3>&-); exit $$?`, "sh")
	for _, arg := range c.Args {
		argv = append(argv, strings.ReplaceAll(arg, "$", "$$"))
	}
	return argv, nil
}
