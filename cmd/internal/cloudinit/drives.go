package cloudinit

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/cluster"
	"github.com/strakeproject/strake/cloudconfig/configdrive"
	"github.com/strakeproject/strake/cloudconfig/datasource"
	"github.com/strakeproject/strake/cloudconfig/network"
)

// writeDrive writes user-data and meta-data to a config drive. If the user-data contains an
// error, it writes nothing and returns the error.
func (p *program) writeDrive(meta *datasource.Metadata) error {
	if p.failed {
		return fmt.Errorf("%s is not written", p.WriteConfigDrive)
	}
	for _, entry := range p.outcome.UserData {
		if entry.Severity == cloudconfig.SeverityError {
			return fmt.Errorf("user-data: %s", entry)
		}
	}
	d := configdrive.Drive{UserData: p.data, Hostname: cmp.Or(p.Hostname, meta.Hostname), SSHKeys: meta.SSHKeys}
	if meta.Network.Format == network.Debian {
		d.Network = meta.Network.Data
	}
	if err := d.Files().Write(p.WriteConfigDrive); err != nil {
		return err
	}
	p.log.Info("Wrote config drive " + p.WriteConfigDrive)
	return nil
}

// renderCluster writes the configs and the config drives of a cluster.
func (p *program) renderCluster(ctx context.Context) int {
	template, err := os.ReadFile(p.FromFile)
	if err != nil {
		return p.exit(err)
	}
	configs, machines, err := p.render(ctx, template)
	if err != nil {
		return p.exit(fmt.Errorf("%s: %w", p.FromFile, err))
	}
	if err := os.MkdirAll(p.Out, 0o755); err != nil {
		return p.exit(err)
	}
	for i, m := range machines {
		base := filepath.Join(p.Out, m.Name)
		if err := os.WriteFile(base+".yaml", configs[i], 0o644); err != nil {
			return p.exit(err)
		}
		drive := configdrive.Drive{UserData: configs[i], Hostname: m.Name}
		if err := drive.Files().Write(base + ".iso"); err != nil {
			return p.exit(err)
		}
		address := "-"
		if m.Address.IsValid() {
			address = m.Address.String()
		}
		fmt.Fprintf(p.stdout, "%s\t%s\t%s\n", m.Name, address, base+".iso")
	}
	return exitOK
}

// render returns the configs of all machines, created from the template.
func (p *program) render(ctx context.Context, template []byte) ([][]byte, []cluster.Machine, error) {
	if strings.ContainsAny(p.NamePrefix, `/\`) {
		return nil, nil, errors.New("-name-prefix contains a slash")
	}
	machines, err := cluster.Machines(p.NamePrefix, p.RenderCluster, p.AddressFirst)
	if err != nil {
		return nil, nil, err
	}
	c := cluster.Cluster{Machines: machines}
	if p.SSHKey != "" {
		if c.SSHKeys, err = readKeys(p.SSHKey); err != nil {
			return nil, nil, err
		}
	}
	if p.Discovery != "" {
		c.Discovery = "http://discovery.invalid/token"
	}
	configs, err := c.Render(template)
	if missing, ok := errors.AsType[*cluster.MissingError](err); ok {
		flags := map[string]string{"<SSH_KEY>": "-ssh-key", "<IP>": "-address-first", "<TOKEN>": "-discovery", "<DISCOVERY>": "-discovery"}
		return nil, nil, fmt.Errorf("line %d: %s needs %s", missing.Line, missing.Placeholder, flags[missing.Placeholder])
	}
	if err != nil || p.Discovery == "" {
		return configs, machines, err
	}
	// Create the discovery token last, so that an invalid template does not waste one. Render again
	// with the real token.
	if c.Discovery, err = p.createToken(ctx); err != nil {
		return nil, nil, fmt.Errorf("create discovery token: %w", err)
	}
	c.Logger = p.log
	configs, err = c.Render(template)
	return configs, machines, err
}

// readKeys reads public keys from a file like authorized_keys.
func readKeys(name string) ([]string, error) {
	text, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	var keys []string
	for line := range bytes.Lines(text) {
		if key := string(bytes.TrimSpace(line)); key != "" && !strings.HasPrefix(key, "#") {
			keys = append(keys, key)
		}
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("no key in %s", name)
	}
	return keys, nil
}

// createToken creates a token for the cluster at the discovery service. It returns the URL
// of the token.
func (p *program) createToken(ctx context.Context) (string, error) {
	service, err := url.Parse(p.Discovery)
	if err != nil {
		return "", err
	}
	service = service.JoinPath("new")
	service.RawQuery = url.Values{"size": {strconv.Itoa(p.RenderCluster)}}.Encode()
	response, err := datasource.URL(p.client, service.String()).UserData(ctx)
	if err != nil {
		return "", err
	}
	token := strings.TrimSpace(string(response))
	u, err := url.Parse(token)
	if err != nil || u.Host == "" || !strings.HasPrefix(u.Scheme, "http") || len(path.Base(u.Path)) < 2 {
		return "", fmt.Errorf("%s answers %.80q, want the URL of a token", service, token)
	}
	return token, nil
}
