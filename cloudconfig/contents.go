package cloudconfig

import (
	"net/netip"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/strakeproject/strake/internal/config/settings"
)

// This file checks texts that other programs read. A mistake in them shows only on the machine, and can lock
// its owner out. Parse keeps the values.

// sshKeys is texts for the lines of authorized_keys.
func sshKeys(to *[]string) target {
	return checkedTexts(to, func(d *decoder, at location, text string) {
		for line := range strings.Lines(text) {
			if line = strings.TrimSpace(line); line == "" || line[0] == '#' || line == "<SSH_KEY>" { // see package cluster
				continue
			}
			_, comment, _, _, err := ssh.ParseAuthorizedKey([]byte(line))
			if strings.Contains(comment, " AAAA") { // each key begins so
				d.addEntry(ruleValues, SeverityWarning, at, "%s has a second key in its comment", at.path).Hint = `begin each key with "- "`
			}
			if err != nil && !strings.Contains(err.Error(), "unknown key algorithm") { // sshd may know more
				d.addEntry(ruleValues, SeverityWarning, at, "%s is not a whole public SSH key", at.path).Hint = "copy the whole line of the file that ends in .pub"
				return
			}
		}
	})
}

// checkSettings reports a mistake in the settings of strake, after all items of write_files. at is the last item for that file.
func (d *decoder) checkSettings(at location) {
	text := ""
	for _, f := range d.config.WriteFiles {
		switch {
		case f.Path != settings.File:
		case f.Append:
			text += f.Content
		default:
			text = f.Content
		}
	}
	v4, v6 := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")
	text, _ = substitute(strings.ReplaceAll(text, "<IP>", v4.String()), Addresses{PrivateIPv4: v4, PublicIPv4: v4, PrivateIPv6: v6, PublicIPv6: v6})
	s := settings.Default()
	if ttl, err := time.ParseDuration(d.config.CoreOS.Fleet.Lookup("FLEET_AGENT_TTL")); err == nil {
		s.Machine.TTL = max(s.Machine.TTL, ttl) // strake inherits it, and store.election-timeout may need it
	}
	if err := s.Read([]byte(text)); err != nil {
		d.addEntry(ruleContents, SeverityError, at, "%s: %v", settings.File, err)
	}
}
