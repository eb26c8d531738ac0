package ingress

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	_ "embed"
	"encoding/hex"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"text/template"
	"time"

	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

//go:embed haproxy.cfg.tmpl
var configTemplate string

var parsedTemplate = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Parse(configTemplate))
})

// config is one configuration of HAProxy. All its values are validated, so they need no quoting.
// haproxy.cfg.tmpl uses the exported fields and methods.
type config struct {
	ProxyConfig
	Thumbprint     string
	Behind         []netip.Prefix
	ConnectTimeout time.Duration
	Files          string // the directory of files; set by text
	HasLua         bool   // without it, no request is held

	httpPort   uint16 // the public one
	httpBinds  []string
	httpsBinds []string
	sites      map[string]site   // by name and path
	certs      map[string][]byte // by name; only the names that have a certificate
	selfSigned []byte
}

// site is a valid Site. Its name is in lower case, and its backends are sorted.
type site Site

// frontend serves either HTTP or HTTPS.
type frontend struct {
	Name  string
	Binds []string
	TLS   string // options for a bind; empty for HTTP
}

// siteProblems holds the problems of each name.
type siteProblems map[string]string

func (p siteProblems) add(name string, err error) {
	if strings.Contains(p[name], err.Error()) { // the paths of a name share its certificate
		return
	}
	if p[name] != "" {
		p[name] += "; "
	}
	p[name] += err.Error()
}

// newConfig takes the valid parts of the routes, and reports the other parts. public has the free addresses of
// the public ports. The function previous returns the certificate that a name has now, or nil.
func newConfig(cfg ProxyConfig, r Routes, public []netip.AddrPort, previous func(name string) []byte) (config, siteProblems) {
	c := config{
		ProxyConfig:    cfg,
		Thumbprint:     r.Thumbprint,
		Behind:         r.Behind,
		ConnectTimeout: cmp.Or(r.ConnectTimeout, 500*time.Millisecond),
		httpPort:       r.PublicHTTPPort,
		httpBinds:      binds(cfg, r.PrivateAddress, cfg.HTTPPort, public, r.PublicHTTPPort),
		httpsBinds:     binds(cfg, r.PrivateAddress, cfg.HTTPSPort, public, r.PublicHTTPSPort),
		sites:          map[string]site{},
		certs:          map[string][]byte{},
	}
	problems := siteProblems{}
	addCert := func(name string, text []byte) {
		if len(text) == 0 {
			return
		}
		_, bundle, err := hostcert.ParseBundle(name, text)
		if err != nil {
			problems.add(name, err)
			bundle = previous(name)
		}
		c.setCert(name, bundle)
	}
	for name, text := range r.Certificates {
		if err := checkSiteName(name); err != nil {
			problems.add(name, err)
			continue
		}
		addCert(strings.ToLower(name), text)
	}
	for _, s := range r.Sites {
		if err := s.check(); err != nil {
			problems.add(s.Name, err)
			continue
		}
		s.Name = strings.ToLower(s.Name)
		c.addSite(s, problems)
		addCert(s.Name, s.Certificate)
	}
	if err := checkThumbprint(c.Thumbprint); err != nil {
		c.Thumbprint = ""
		for _, s := range c.sites {
			problems.add(s.Name, err)
		}
	}
	return c, problems
}

// binds returns the arguments of the lines "bind" for a port of cfg, and for its public port.
func binds(cfg ProxyConfig, private netip.Addr, port uint16, public []netip.AddrPort, publicPort uint16) (all []string) {
	add := func(addr netip.AddrPort, options string) {
		if addr.Addr().Is6() {
			options += " v6only"
		}
		all = append(all, addr.String()+options)
	}
	if private.IsValid() {
		add(netip.AddrPortFrom(private.Unmap(), port), " transparent") // the address may be missing
	} else {
		for _, addr := range cfg.addresses() {
			add(netip.AddrPortFrom(addr, port), "")
		}
	}
	for _, addr := range public {
		if addr.Port() == publicPort {
			add(addr, "")
		}
	}
	return all
}

// addSite merges a site that has passed its check into c.sites.
func (c *config) addSite(s Site, problems siteProblems) {
	merged := c.sites[s.Name+s.Path]
	merged.Name = s.Name
	merged.Path = s.Path
	merged.Redirect = cmp.Or(merged.Redirect, strings.ToLower(s.Redirect))
	for _, b := range s.Backends {
		addr := b.Addr().Unmap()
		if !addr.IsValid() || addr.IsUnspecified() || addr.IsMulticast() || addr.Zone() != "" || b.Port() == 0 {
			problems.add(s.Name, fmt.Errorf("%q is not the address of a backend", b))
			continue
		}
		merged.Backends = append(merged.Backends, netip.AddrPortFrom(addr, b.Port()))
	}
	slices.SortFunc(merged.Backends, netip.AddrPort.Compare)
	merged.Backends = slices.Compact(merged.Backends)
	c.sites[s.Name+s.Path] = merged
}

func (c *config) setCert(name string, bundle []byte) {
	if bundle == nil {
		delete(c.certs, name)
	} else {
		c.certs[name] = bundle
	}
}

// files returns the files that the text refers to, and their directory. The name of the directory is
// a hash of the files. So a new file changes the text, and never touches a file that is in use.
func (c config) files() (dir string, files map[string][]byte) {
	files = map[string][]byte{selfSignedFile: c.selfSigned, sitesFile: nil}
	files[listFile] = []byte(selfSignedFile + " !*\n") // the first line is the default
	files[scriptFile] = fmt.Appendf(nil, "local holdFile = %q\n%s", c.HoldFile(), holdScript)
	for _, name := range slices.Sorted(maps.Keys(c.certs)) {
		files[certFile(name)] = c.certs[name]
		files[listFile] = fmt.Appendf(files[listFile], "%s %s\n", certFile(name), name)
	}
	for _, s := range slices.Backward(c.Sites()) { // a path must come before its prefixes
		files[sitesFile] = fmt.Appendf(files[sitesFile], "%s%s/ %s\n", s.Name, s.Path, s.Backend())
	}
	for _, network := range c.Behind {
		files[behindFile] = fmt.Appendln(files[behindFile], network)
	}
	var all []byte
	for _, name := range slices.Sorted(maps.Keys(files)) {
		all = append(all, files[name]...)
	}
	return filepath.Join(c.Dir, certDirPrefix+hash(all)), files
}

// text returns the configuration file. Its description is a hash of the other lines. A worker reports the
// description, which tells whether it needs a reload.
func (c config) text() []byte {
	c.Files, _ = c.files()
	var b bytes.Buffer
	if err := parsedTemplate().Execute(&b, c); err != nil {
		panic(err) // no input can cause it
	}
	return fmt.Appendf(nil, "# Strake writes this file, and undoes changes to it.\nglobal\n  description %s\n%s", hash(b.Bytes()), &b)
}

// Frontends returns the frontends for clients.
func (c config) Frontends() []frontend {
	return []frontend{
		{Name: "http", Binds: c.httpBinds},
		{Name: "https", Binds: c.httpsBinds, TLS: " ssl alpn h2,http/1.1 crt-list " + filepath.Join(c.Files, listFile)},
	}
}

// Sites returns the sites, sorted by name and path.
func (c config) Sites() (all []site) {
	for _, key := range slices.Sorted(maps.Keys(c.sites)) {
		all = append(all, c.sites[key])
	}
	return all
}

// LoopAddresses returns the backends that have the public port for HTTP. If a machine has such an address and has
// lost the rule that leads to the container, its proxy gets the request. A redirect would be a loop that clients cache.
func (c config) LoopAddresses() (all []netip.Addr) {
	for _, s := range c.Sites() {
		for _, b := range s.Backends {
			if b.Port() == c.httpPort {
				all = append(all, b.Addr())
			}
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// Listen returns the arguments of "bind" for a socket over which the workers reach a frontend.
func (c config) Listen(frontend string) string {
	args := fmt.Sprintf("unix@%s/%s.sock mode 600", c.Chroot(), frontend)
	if c.User != "" {
		args += " user " + c.User
	}
	return args
}

// Connect returns the address of that socket for a worker.
func (c config) Connect(frontend string) string {
	if c.User != "" { // the worker is in the chroot
		return fmt.Sprintf("unix@/%s.sock", frontend)
	}
	return fmt.Sprintf("unix@%s/%s.sock", c.Chroot(), frontend)
}

// CheckInterval returns the time between two checks of a backend that works. So the checks of an idle proxy do not
// grow with the number of its backends.
func (c config) CheckInterval() time.Duration {
	backends := 0
	for _, s := range c.sites {
		backends += len(s.Backends)
	}
	return time.Duration(2*backends) * c.ConnectTimeout
}

// SilenceLimit returns the time after which a shared connection ends whose other machine does not answer.
func (c config) SilenceLimit() time.Duration { return 8 * c.ConnectTimeout }

func (c config) Chroot() string       { return filepath.Join(c.Dir, chrootDir) }
func (c config) SitesFile() string    { return filepath.Join(c.Files, sitesFile) }
func (c config) BehindFile() string   { return filepath.Join(c.Files, behindFile) }
func (c config) ReadyFile() string    { return filepath.Join(c.Dir, readyFile) }
func (c config) HoldFile() string     { return filepath.Join(c.Dir, holdFile) }
func (c config) ScriptFile() string   { return filepath.Join(c.Files, scriptFile) }
func (c config) WorkerSocket() string { return filepath.Join(c.Dir, workerSocket) }
func (c config) ReadyPath() string    { return ReadyPath }

const backendPrefix = "site:"

// A site has two more sections, whose names begin with these prefixes.
const (
	reusePrefix  = "reuse:"  // requests that may share a connection
	streamPrefix = "stream:" // WebSockets and server-sent events, which do not end by themselves
)

// section is a backend of HAProxy for some requests of a site.
type section struct {
	site
	Prefix string
}

// Sections returns the sections of the site. The checks of the first one count in the status.
func (s site) Sections() []section {
	return []section{{s, ""}, {s, reusePrefix}, {s, streamPrefix}}
}

// Reuses reports whether the section keeps idle connections.
func (s section) Reuses() bool { return s.Prefix == reusePrefix }

// Turn returns the variable with the backend whose turn it is.
func (s site) Turn() string { return "proc.turn_" + hash([]byte(s.Backend())) }

// Backend returns the name of the site's section. Such a name has no "*" and no "/".
func (s site) Backend() string {
	return backendPrefix + strings.NewReplacer("*", "_", "/", ":").Replace(s.Name+s.Path)
}

// siteOfBackend is the reverse of site.Backend, for each section of the site. It returns the name with the path.
func siteOfBackend(backend string) (string, bool) {
	backend = strings.TrimPrefix(backend, reusePrefix)
	backend = strings.TrimPrefix(backend, streamPrefix)
	key, ok := strings.CutPrefix(backend, backendPrefix)
	if domain, isWildcard := strings.CutPrefix(key, "_."); isWildcard {
		key = hostcert.Wildcard + domain
	}
	return strings.ReplaceAll(key, ":", "/"), ok
}

// setting returns the first value of a keyword in the result of text, or in the output of HAProxy.
func setting(text []byte, keyword string) string {
	for line := range bytes.Lines(text) {
		if f := bytes.Fields(line); len(f) == 2 && string(f[0]) == keyword {
			return string(f[1])
		}
	}
	return ""
}

func certFile(name string) string { return SecretName(name) + ".pem" }

func hash(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:12])
}
