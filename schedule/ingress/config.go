package ingress

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
)

// Routes is all that a proxy serves.
type Routes struct {
	Sites []Site
	// Thumbprint is the result of [Thumbprint]. If it is empty, the proxy answers no ACME challenge.
	Thumbprint string
}

// Site is a host name with the servers behind it. Sites with the same name are merged.
type Site struct {
	// Name must pass [CheckName].
	Name string
	// Backends speak HTTP/1.1 without TLS. A site without backends answers 503.
	Backends []netip.AddrPort
	// Certificate is PEM: the chain and the key, in any order. If it is empty, the site gets a
	// self-signed certificate. If it is unusable, the site keeps the certificate that it has.
	Certificate []byte
}

const (
	digits       = "0123456789"
	alphanumeric = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ" + digits
)

// CheckName returns an error if a name is not a DNS host name. Case does not matter. Wildcards,
// IP addresses and a final dot are not valid.
func CheckName(name string) error {
	labels := strings.Split(name, ".")
	bad := func(label string) bool {
		return label == "" || len(label) > 63 || !consistsOf(label, alphanumeric+"-") || strings.Trim(label, "-") != label
	}
	if len(name) > 253 || slices.ContainsFunc(labels, bad) || consistsOf(labels[len(labels)-1], digits) {
		return fmt.Errorf("%q is not a host name: use letters, digits, dots and hyphens, as in shop.example.com", name)
	}
	return nil
}

// config is one configuration of HAProxy. All its values are validated, so text needs no quoting.
type config struct {
	ProxyConfig
	listen     []netip.Addr
	thumbprint string
	backends   map[string][]netip.AddrPort // by site, sorted
	certs      map[string][]byte           // by site; only the sites that have a certificate
	selfSigned []byte
}

// siteProblems holds the problems of each site.
type siteProblems map[string]string

func (p siteProblems) add(name string, err error) {
	if p[name] != "" {
		p[name] += "; "
	}
	p[name] += err.Error()
}

// addSites adds the valid parts of the sites, and reports the other parts. The function previous returns
// the certificate that a site has now, or nil.
func (c *config) addSites(sites []Site, previous func(name string) []byte) siteProblems {
	problems := siteProblems{}
	c.backends, c.certs = map[string][]netip.AddrPort{}, map[string][]byte{}
	for _, s := range sites {
		if err := CheckName(s.Name); err != nil {
			problems.add(s.Name, err)
			continue
		}
		name := strings.ToLower(s.Name)
		backends := c.backends[name]
		for _, b := range s.Backends {
			addr := b.Addr().Unmap()
			if !addr.IsValid() || addr.IsUnspecified() || addr.IsMulticast() || addr.Zone() != "" || b.Port() == 0 {
				problems.add(name, fmt.Errorf("%q is not the address of a backend", b))
				continue
			}
			backends = append(backends, netip.AddrPortFrom(addr, b.Port()))
		}
		slices.SortFunc(backends, netip.AddrPort.Compare)
		c.backends[name] = slices.Compact(backends)
		if len(s.Certificate) == 0 {
			continue
		}
		if _, bundle, err := parseBundle(name, s.Certificate); err != nil {
			problems.add(name, err)
			c.setCert(name, previous(name))
		} else {
			c.setCert(name, bundle)
		}
	}
	return problems
}

func (c *config) setCert(name string, bundle []byte) {
	if bundle == nil {
		delete(c.certs, name)
	} else {
		c.certs[name] = bundle
	}
}

// certFiles returns the files that the text refers to, and their directory. The name of the directory is
// a hash of the files. So a new certificate changes the text, and never touches a file that is in use.
func (c *config) certFiles() (dir string, files map[string][]byte) {
	files = map[string][]byte{selfSignedFile: c.selfSigned}
	list := []byte(selfSignedFile + " !*\n") // the first line is the default
	all := slices.Clone(c.selfSigned)
	for _, name := range slices.Sorted(maps.Keys(c.certs)) {
		files[certFile(name)] = c.certs[name]
		list = fmt.Appendf(list, "%s %s\n", certFile(name), name)
		all = append(all, c.certs[name]...)
	}
	files[listFile] = list
	return filepath.Join(c.Dir, certDirPrefix+hash(append(all, list...))), files
}

// text returns the configuration file. Its description is a hash of the other lines. A worker reports the
// description, which tells whether it needs a reload.
func (c *config) text() []byte {
	var b bytes.Buffer
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	bind := func(port uint16, options string) {
		for _, addr := range c.listen {
			if addr.Is6() {
				line("  bind %s v6only%s", netip.AddrPortFrom(addr, port), options)
			} else {
				line("  bind %s%s", netip.AddrPortFrom(addr, port), options)
			}
		}
	}
	names := slices.Sorted(maps.Keys(c.backends))
	certDir, _ := c.certFiles()
	relay := filepath.Join(c.Dir, chrootDir, relaySocket)
	relayOwner, relayFromWorker := "", relay

	line("  crt-base %s", certDir)
	if c.User != "" {
		line("  user %[1]s\n  group %[1]s\n  chroot %s", c.User, filepath.Dir(relay))
		relayOwner, relayFromWorker = " user "+c.User, "/"+relaySocket
	}
	b.WriteString(settings)

	line("\nfrontend http")
	bind(c.HTTPPort, "")
	b.WriteString(accessLog)
	line("  http-request set-var(txn.host) %s", hostName)
	if c.thumbprint != "" {
		line("  acl challenge path_reg '^/[.]well-known/acme-challenge/[-_A-Za-z0-9]+$'")
		line("  http-request return status 200 content-type text/plain lf-string %%[path,field(4,/)].%s if challenge", c.thumbprint)
	}
	line("  acl known always_false")
	for _, name := range names {
		line("  acl known var(txn.host) -m str %s", name)
	}
	line("  http-request redirect prefix https://%%[var(txn.host)] code 308 if known")
	line("  default_backend unknown")

	line("\nfrontend https")
	bind(c.HTTPSPort, " ssl alpn h2,http/1.1 crt-list "+filepath.Join(certDir, listFile))
	line("  http-request set-var(txn.host) %s", hostName)
	b.WriteString(accessLog + forwardedHeaders + routeByHost)

	// After a reload, the old worker answers one more request on each keep-alive connection. Its backends
	// may all be gone by then, so it relays the request to the current worker. If HAProxy is stopping,
	// there is no such worker, and the retry goes to a backend.
	line("\nfrontend relay\n  bind unix@%s mode 600%s", relay, relayOwner)
	b.WriteString(routeByHost)

	line("\nbackend unknown\n  http-request return status 404 content-type text/plain string \"unknown host name\\n\"")
	for _, name := range names {
		line("\nbackend site:%s", name)
		line("  use-server relay if { stopping }\n  server relay unix@%s weight 0", relayFromWorker)
		for _, addr := range c.backends[name] {
			line("  server %s:%d %s check inter 500ms fall 2 rise 1", addr.Addr(), addr.Port(), addr)
		}
	}
	return fmt.Appendf(nil, "# Strake writes this file, and undoes changes to it.\nglobal\n  description %s\n%s", hash(b.Bytes()), &b)
}

// settings ends the section global.
const settings = `  fd-hard-limit 65536
  ssl-default-bind-options ssl-min-ver TLSv1.2
  ssl-default-bind-ciphers ECDHE+AESGCM:ECDHE+CHACHA20
  ssl-load-extra-files none
  # Browsers open WebSockets with HTTP/1.1, as the backends expect.
  h2-workaround-bogus-websocket-clients
  # WebSockets and long transfers keep old workers alive. These lines limit their number.
  hard-stop-after 1h
  mworker-max-reloads 100

defaults
  mode http
  balance roundrobin
  option http-ignore-probes
  # A reload closes a keep-alive connection only after a response that announces it.
  option idle-close-on-response
  # Each request gets a new connection to a backend. A failure to connect is safe to retry, even for
  # a POST. A request that is sent on an idle connection to a dead machine is lost.
  option http-server-close
  option redispatch 1
  retries 5
  timeout connect 500ms
  # These three timeouts limit how long idle clients delay a drain.
  timeout http-request 20s
  timeout http-keep-alive 20s
  timeout client-fin 20s
  # These timeouts limit silence, not the duration of a transfer.
  timeout client 5m
  timeout server 5m
  timeout tunnel 1h
  # TCP keep-alive ends the wait for a backend whose machine has died.
  option srvtcpka
  srvtcpka-idle 10s
  srvtcpka-intvl 5s
  srvtcpka-cnt 3
`

// accessLog writes a line for each request to the journal. It leaves out the query, which may have a token. HAProxy
// escapes control characters in the path.
const accessLog = `  log stdout format raw local0 info
  option dontlognull
  log-format "client=%ci site=%[var(txn.host),json] status=%ST server=%s method=%HM path=%{+Q,+E}HPO bytes=%B ms=%Ta"
`

// forwardedHeaders replaces what a client claims about itself. CGI does not tell "_" from "-".
const forwardedHeaders = `  http-request del-header '^(forwarded$|x[-_]forwarded[-_]|x[-_]real[-_]ip$)' -m reg
  http-request set-header X-Forwarded-For %[src]
  http-request set-header X-Real-IP %[src]
  http-request set-header X-Forwarded-Proto https
`

// hostName is the header Host in lower case, without a port and a final dot.
const hostName = "req.fhdr(host),field(1,:),rtrim(.),lower"

const routeByHost = "  use_backend site:%[" + hostName + "]\n  default_backend unknown\n"

// setting returns the first value of a keyword in the result of text, or in the output of HAProxy.
func setting(text []byte, keyword string) string {
	for line := range bytes.Lines(text) {
		if f := bytes.Fields(line); len(f) == 2 && string(f[0]) == keyword {
			return string(f[1])
		}
	}
	return ""
}

func checkThumbprint(s string) error {
	if !consistsOf(s, alphanumeric+"-_") || len(s) > 128 {
		return errors.New("the thumbprint of the ACME account is invalid")
	}
	return nil
}

func certFile(name string) string { return SecretName(name) + ".pem" }

func consistsOf(s, characters string) bool { return strings.Trim(s, characters) == "" }

func hash(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:12])
}
