package etcdctl

import (
	"context"
	"fmt"
	"path"
	"strings"

	"github.com/strakeproject/strake/kv/client"
)

type authCmd struct {
	Enable  authEnableCmd  `cmd:"" help:"enable authentication; requires a user named root"`
	Disable authDisableCmd `cmd:"" help:"disable authentication; keeps users and roles"`
}

type authEnableCmd struct {
	Args []string `arg:"" optional:"" hidden:""`
}

// Help returns the description and examples.
func (c *authEnableCmd) Help() string {
	return `Requests without a username get the permissions of the role guest. At first that role may read and write all keys.

  etcdctl user add root
  etcdctl auth enable
  etcdctl -u root role revoke guest --path '/*' --write`
}

func (c *authEnableCmd) Run(a *app) error {
	return a.switchAuth(c.Args, "Authentication Enabled", (*client.Client).EnableAuth)
}

type authDisableCmd struct {
	Args []string `arg:"" optional:"" hidden:""`
}

func (c *authDisableCmd) Run(a *app) error {
	return a.switchAuth(c.Args, "Authentication Disabled", (*client.Client).DisableAuth)
}

func (a *app) switchAuth(args []string, done string, do func(*client.Client, context.Context) error) error {
	if len(args) > 0 {
		return plainFailure("No arguments accepted")
	}
	return a.administer(func(ctx context.Context, cl *client.Client) error {
		return a.say(done, do(cl, ctx))
	})
}

type userCmd struct {
	Add    userAddCmd    `cmd:"" help:"create a user, or change the password"`
	Get    userGetCmd    `cmd:"" help:"print the roles of a user"`
	List   userListCmd   `cmd:"" help:"list all users"`
	Remove userRemoveCmd `cmd:"" help:"remove a user"`
	Grant  userGrantCmd  `cmd:"" help:"grant roles to a user"`
	Revoke userRevokeCmd `cmd:"" help:"revoke roles from a user"`
	Passwd userPasswdCmd `cmd:"" help:"change the password of a user"`
}

type userAddCmd struct {
	Args []string `arg:"" optional:"" name:"<name>[:<password>]" help:"prompts for a missing password"`
}

// Help returns the description and examples.
func (c *userAddCmd) Help() string {
	return `  etcdctl user add root
  etcdctl user add app:secret`
}

func (c *userAddCmd) Run(a *app) error {
	if len(c.Args) == 1 && strings.Contains(c.Args[0], ":") {
		name, password, _ := strings.Cut(c.Args[0], ":")
		return a.putUser([]string{name}, password, "User "+name+" created")
	}
	return a.askAndPutUser(c.Args, "User "+strings.Join(c.Args, "")+" created")
}

type userGetCmd struct {
	Args []string `arg:"" optional:"" name:"<name>"`
}

func (c *userGetCmd) Run(a *app) error {
	return a.onUser(c.Args, func(ctx context.Context, cl *client.Client, name string) error {
		u, err := cl.User(ctx, name)
		if err != nil {
			return err
		}
		fmt.Fprintf(a.stdout, "User: %s\nRoles: %s\n", u.Name, strings.Join(u.Roles, " "))
		return nil
	})
}

type userListCmd struct {
	Args []string `arg:"" optional:"" hidden:""`
}

func (c *userListCmd) Run(a *app) error { return a.list(c.Args, (*client.Client).Users) }

type userRemoveCmd struct {
	Args []string `arg:"" optional:"" name:"<name>"`
}

func (c *userRemoveCmd) Run(a *app) error {
	return a.onUser(c.Args, func(ctx context.Context, cl *client.Client, name string) error {
		return a.say("User "+name+" removed", cl.RemoveUser(ctx, name))
	})
}

// roleNames defines the flag --roles. "a,b" means two roles. (etcdctl 3.4 documents this too,
// but reads "a,b" as one role.)
type roleNames struct {
	Roles []string `help:"comma-separated roles; can be repeated"`
}

func (r *roleNames) check() error {
	if len(r.Roles) == 0 {
		return plainFailure("No roles specified; please use `--roles`")
	}
	return nil
}

type userGrantCmd struct {
	roleNames
	Args []string `arg:"" optional:"" name:"<name>"`
}

// Help returns the description and examples.
func (c *userGrantCmd) Help() string {
	return `  etcdctl user grant app --roles readers,writers`
}

func (c *userGrantCmd) Run(a *app) error {
	if err := c.check(); err != nil {
		return err
	}
	return a.onUser(c.Args, func(ctx context.Context, cl *client.Client, name string) error {
		return a.say("User "+name+" updated", cl.GrantRoles(ctx, name, c.Roles))
	})
}

type userRevokeCmd struct {
	roleNames
	Args []string `arg:"" optional:"" name:"<name>"`
}

func (c *userRevokeCmd) Run(a *app) error {
	if err := c.check(); err != nil {
		return err
	}
	return a.onUser(c.Args, func(ctx context.Context, cl *client.Client, name string) error {
		return a.say("User "+name+" updated", cl.RevokeRoles(ctx, name, c.Roles))
	})
}

type userPasswdCmd struct {
	Args []string `arg:"" optional:"" name:"<name>"`
}

func (c *userPasswdCmd) Run(a *app) error {
	return a.askAndPutUser(c.Args, "Password updated")
}

// askAndPutUser prompts for a new password and sets it for the user in args. It may first
// prompt for the login password. It connects only after the prompts, so that typing does not
// count toward --total-timeout.
func (a *app) askAndPutUser(args []string, done string) error {
	if len(args) != 1 {
		return a.putUser(args, "", done)
	}
	if err := a.login(); err != nil {
		return plainFailure(err.Error())
	}
	password, err := a.ask("New password: ")
	if err != nil {
		return plainFailure(err.Error())
	}
	return a.putUser(args, password, done)
}

func (a *app) putUser(args []string, password, done string) error {
	return a.onUser(args, func(ctx context.Context, cl *client.Client, name string) error {
		return a.say(done, cl.PutUser(ctx, name, password))
	})
}

// onUser runs a command whose only argument is a username.
func (a *app) onUser(args []string, do func(ctx context.Context, c *client.Client, name string) error) error {
	if len(args) != 1 {
		return plainFailure("Please provide a username")
	}
	return a.administer(func(ctx context.Context, c *client.Client) error { return do(ctx, c, args[0]) })
}

type roleCmd struct {
	Add    roleAddCmd    `cmd:"" help:"create a role without permissions"`
	Get    roleGetCmd    `cmd:"" help:"print the permissions of a role"`
	List   roleListCmd   `cmd:"" help:"list all roles"`
	Remove roleRemoveCmd `cmd:"" help:"remove a role"`
	Grant  roleGrantCmd  `cmd:"" help:"grant a permission to a role"`
	Revoke roleRevokeCmd `cmd:"" help:"revoke a permission from a role"`
}

type roleAddCmd struct {
	Args []string `arg:"" optional:"" name:"<name>"`
}

func (c *roleAddCmd) Run(a *app) error {
	return a.onRole(c.Args, func(ctx context.Context, cl *client.Client, name string) error {
		if _, err := cl.Role(ctx, name); err == nil {
			return plainFailure("Role " + name + " already exists")
		}
		return a.say("Role "+name+" created", cl.AddRole(ctx, name))
	})
}

type roleGetCmd struct {
	Args []string `arg:"" optional:"" name:"<name>"`
}

func (c *roleGetCmd) Run(a *app) error {
	return a.onRole(c.Args, func(ctx context.Context, cl *client.Client, name string) error {
		r, err := cl.Role(ctx, name)
		if err != nil {
			return err
		}
		fmt.Fprintf(a.stdout, "Role: %s\n", r.Name)
		for _, kind := range []struct {
			title    string
			patterns []string
		}{{"KV Read:", r.Read}, {"KV Write:", r.Write}} {
			fmt.Fprintln(a.stdout, kind.title)
			for _, p := range kind.patterns {
				fmt.Fprintf(a.stdout, "\t%s\n", p)
			}
		}
		return nil
	})
}

type roleListCmd struct {
	Args []string `arg:"" optional:"" hidden:""`
}

func (c *roleListCmd) Run(a *app) error { return a.list(c.Args, (*client.Client).Roles) }

type roleRemoveCmd struct {
	Args []string `arg:"" optional:"" name:"<name>"`
}

func (c *roleRemoveCmd) Run(a *app) error {
	return a.onRole(c.Args, func(ctx context.Context, cl *client.Client, name string) error {
		return a.say("Role "+name+" removed", cl.RemoveRole(ctx, name))
	})
}

// permission holds the flags that describe a permission.
type permission struct {
	Path      string `help:"a key, or a prefix followed by *, such as /a/*"`
	Read      bool   `help:"permission to read"`
	Write     bool   `help:"permission to write"`
	Readwrite bool   `help:"permission to read and write; short form --rw"`
	RW        bool   `name:"rw" hidden:""`
}

// role returns a role with this name and the permission from the flags.
func (p *permission) role(name string) (client.Role, error) {
	r := client.Role{Name: name}
	given := 0
	for _, on := range []bool{p.Read, p.Write, p.Readwrite || p.RW} {
		if on {
			given++
		}
	}
	if given != 1 {
		return r, plainFailure("Please specify exactly one of --read, --write or --readwrite")
	}
	if !p.Write {
		r.Read = []string{p.Path}
	}
	if !p.Read {
		r.Write = []string{p.Path}
	}
	return r, nil
}

// checkPath returns an error unless the path is canonical: /a/b, not a/b or /a//b.
func (p *permission) checkPath() error {
	if p.Path == "" {
		return plainFailure("No path specified; please use `--path`")
	}
	clean := path.Clean("/" + p.Path)
	if strings.HasSuffix(p.Path, "/") && clean != "/" {
		clean += "/"
	}
	if clean != p.Path {
		return plainFailure(fmt.Sprintf("Not canonical path; please use `--path=%s`", clean))
	}
	return nil
}

type roleGrantCmd struct {
	permission
	Args []string `arg:"" optional:"" name:"<name>"`
}

// Help returns the description and examples.
func (c *roleGrantCmd) Help() string {
	return `  etcdctl role grant app --path '/services/*' --readwrite
  etcdctl role grant app --path /config/app --read`
}

func (c *roleGrantCmd) Run(a *app) error {
	return a.changeRole(c.Args, &c.permission, (*client.Client).GrantPermissions)
}

type roleRevokeCmd struct {
	permission
	Args []string `arg:"" optional:"" name:"<name>"`
}

func (c *roleRevokeCmd) Run(a *app) error {
	return a.changeRole(c.Args, &c.permission, (*client.Client).RevokePermissions)
}

func (a *app) changeRole(args []string, p *permission, do func(*client.Client, context.Context, client.Role) error) error {
	if err := p.checkPath(); err != nil {
		return err
	}
	r, err := p.role(strings.Join(args, " "))
	if err != nil {
		return err
	}
	return a.onRole(args, func(ctx context.Context, cl *client.Client, name string) error {
		return a.say("Role "+name+" updated", do(cl, ctx, r))
	})
}

// onRole runs a command whose only argument is a role name.
func (a *app) onRole(args []string, do func(ctx context.Context, c *client.Client, name string) error) error {
	if len(args) != 1 {
		return plainFailure("Please provide a role name")
	}
	return a.administer(func(ctx context.Context, c *client.Client) error { return do(ctx, c, args[0]) })
}
