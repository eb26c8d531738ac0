package cloudconfig

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
	"github.com/strakeproject/strake/internal/text/usertext"
)

// UserData is the content of a machine's user-data.
type UserData struct {
	// Config is merged from all cloud-configs in the user-data, in their order; see
	// [Merge]. It is never nil.
	Config *Config
	// Scripts are the scripts in the user-data. Each begins with "#!". They run in this order,
	// after all steps of the Config. If the first line of a script ends with CRLF or CR, Read converts
	// the script to LF.
	Scripts []string
	// Unknown has a warning for each variable with an unknown address, such as $private_ipv4.
	// Read removes these variables from the text.
	Unknown Report
}

// Read unpacks user-data, substitutes the addresses in each part and parses the part. The
// UserData is never nil and contains all valid values. The error joins an [*Error] for each
// invalid value and each invalid part, as in [Parse].
func Read(data []byte, a Addresses) (*UserData, error) {
	u := &UserData{Config: &Config{}}
	parts, err := unpack(data)
	if err != nil {
		return u, err
	}
	var configs []*Config
	var errs []error
	for _, p := range parts {
		text, unknown := substitute(p.Text, a)
		for _, entry := range unknown {
			u.Unknown = append(u.Unknown, locateEntry(p, entry))
		}
		switch userdata.KindOf([]byte(text)) {
		case userdata.KindEmpty:
		case userdata.KindScript:
			// Only the first line decides, because a script with LF may contain binary data.
			if first, _, _ := strings.Cut(text, "\n"); strings.Contains(first, "\r") {
				text = usertext.UnixLines(text)
			}
			u.Scripts = append(u.Scripts, text)
		default:
			d := decode([]byte(text))
			for _, e := range d.rejected {
				errs = append(errs, locate(p, e))
			}
			configs = append(configs, &d.config)
		}
	}
	u.Config = Merge(configs...)
	return u, errors.Join(errs...)
}

// unpack is like userdata.Unpack, but its error is an [*Error].
func unpack(data []byte) ([]userdata.Part, error) {
	parts, err := userdata.Unpack(data)
	if e, ok := errors.AsType[*userdata.PartError](err); ok {
		return nil, locate(e.Part, &Error{Line: 1, Reason: e.Reason})
	}
	return parts, err
}

// locate converts the line of an error in the part to a line of the user-data. If the part was
// compressed or encoded, it adds the name of the part to the error instead.
func locate(p userdata.Part, e *Error) *Error {
	if p.Number == 0 {
		return e
	}
	located := *e
	if p.Line > 0 {
		located.Line += p.Line - 1
	} else {
		located.Reason = p.String() + ": " + e.Reason
		if e.Key != "" {
			located.Reason, located.Key = p.String()+": "+e.Key+": "+e.Reason, ""
		}
	}
	return &located
}

// locateEntry does the same as locate, for an entry of a report.
func locateEntry(p userdata.Part, e Entry) Entry {
	switch {
	case p.Number == 0:
	case p.Line > 0:
		e.Line += p.Line - 1
	default:
		e.Message = p.String() + ": " + e.Message
	}
	return e
}

// Addresses are the IP addresses of a machine. The zero Addr means unknown.
type Addresses struct {
	PublicIPv4, PrivateIPv4, PublicIPv6, PrivateIPv6 netip.Addr
}

// ReadAddresses reads the environment variables COREOS_PUBLIC_IPV4, COREOS_PRIVATE_IPV4,
// COREOS_PUBLIC_IPV6 and COREOS_PRIVATE_IPV6 with a function such as os.Getenv. It ignores
// invalid addresses.
func ReadAddresses(lookup func(name string) string) Addresses {
	var a Addresses
	for _, v := range a.variables() {
		*v.addr, _ = netip.ParseAddr(strings.TrimSpace(lookup(v.name)))
	}
	return a
}

// Or returns a copy of a, in which unknown addresses are replaced with the addresses in b.
func (a Addresses) Or(b Addresses) Addresses {
	others := b.variables()
	for i, v := range a.variables() {
		if !v.addr.IsValid() {
			*v.addr = *others[i].addr
		}
	}
	return a
}

// Environment returns the known addresses as variables for /etc/environment, sorted by name.
func (a Addresses) Environment() Environment {
	var env Environment
	for _, v := range a.variables() {
		if v.addr.IsValid() {
			env = append(env, Variable{Name: v.name, Value: v.addr.String()})
		}
	}
	return env
}

// addressVariable is one address with its names in user-data and in /etc/environment.
type addressVariable struct {
	token, name string
	addr        *netip.Addr
}

// variables returns all addresses, sorted by variable name.
func (a *Addresses) variables() []addressVariable {
	return []addressVariable{
		{"$private_ipv4", "COREOS_PRIVATE_IPV4", &a.PrivateIPv4},
		{"$private_ipv6", "COREOS_PRIVATE_IPV6", &a.PrivateIPv6},
		{"$public_ipv4", "COREOS_PUBLIC_IPV4", &a.PublicIPv4},
		{"$public_ipv6", "COREOS_PUBLIC_IPV6", &a.PublicIPv6},
	}
}

// substitute replaces $private_ipv4, $public_ipv4, $private_ipv6 and $public_ipv6 in a text with
// addresses. It also does so in comments, keys and scripts. A backslash before a variable
// prevents the substitution; the backslash is removed. If an address is unknown, substitute
// removes the variable and adds a warning to the report.
func substitute(text string, a Addresses) (string, Report) {
	var (
		out    strings.Builder
		report Report
		line   = 1
	)
	for {
		at := strings.IndexByte(text, '$')
		if at < 0 {
			out.WriteString(text)
			return out.String(), report
		}
		v := findAddress(text[at:], &a)
		before := text[:at]
		line += strings.Count(before, "\n")
		switch {
		case v == nil:
			out.WriteString(before + "$")
			text = text[at+1:]
			continue
		case strings.HasSuffix(before, `\`):
			out.WriteString(before[:at-1] + v.token)
		case v.addr.IsValid():
			out.WriteString(before + v.addr.String())
		default:
			out.WriteString(before)
			report = append(report, Entry{
				Severity: SeverityWarning, Line: line,
				Message: fmt.Sprintf("the address %s is unknown and replaced with nothing", v.token),
			})
		}
		text = text[at+len(v.token):]
	}
}

// findAddress returns the variable at the start of text, or nil.
func findAddress(text string, a *Addresses) *addressVariable {
	for _, v := range a.variables() {
		if strings.HasPrefix(text, v.token) {
			return &v
		}
	}
	return nil
}

// kindError returns the error for data that is not a cloud-config.
func kindError(data []byte, kind userdata.Kind) *Error {
	switch kind {
	case userdata.KindEmpty:
		return &Error{Line: 1, Reason: "the text is empty"}
	case userdata.KindScript:
		return &Error{Line: 1, Reason: "the text is a script, not a cloud-config"}
	case userdata.KindIgnition:
		return &Error{Line: 1, Reason: "Ignition configs are not supported; write a cloud-config"}
	case userdata.KindButane:
		return &Error{Line: 1, Reason: "this is a Butane config, which Ignition applies; docs/cloud-config.md has one that runs Strake"}
	}
	if hasCarriageReturns(data) {
		return &Error{Line: 1, Reason: wrongLineEnds}
	}
	first, _, _ := bytes.Cut(data, []byte("\n"))
	const most = 40
	if len(first) > most {
		first = first[:most]
	}
	return &Error{Line: 1, Reason: fmt.Sprintf("first line is %q, %s", first, unknownKind)}
}

// hasCarriageReturns reports whether a text of an unknown kind is a cloud-config whose first line ends with CR alone.
func hasCarriageReturns(data []byte) bool {
	first, _, _ := bytes.Cut(data, []byte("\r"))
	return userdata.KindOf(first) == userdata.KindCloudConfig
}

const wrongLineEnds = `the lines end with CR alone; convert them to LF, as with: tr '\r' '\n'`

// unknownKind is the message for user-data of an unknown kind.
const unknownKind = `must be "#cloud-config" or begin with "#!"`
