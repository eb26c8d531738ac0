package cloudconfig

import (
	"fmt"
	"path"
	"regexp"
	"strings"
)

// This file has the values that are valid, but do not have the effect that their author expects. See field.doubt.

// hostnameLetters also has the signs of variables and placeholders, which are replaced later.
var hostnameLetters = regexp.MustCompile(`^[\w.$<>-]+$`)

func doubtHostname(text string) string {
	if hostnameLetters.MatchString(text) {
		return ""
	}
	return "the machine will get another name, because a host name has only letters, digits, dots and hyphens"
}

func doubtPermissions(text string) string {
	if len(strings.TrimLeft(text, "0o")) <= 3 {
		return ""
	}
	mode, _ := parsePermissions(text) // the text matches validPermissions
	return fmt.Sprintf("the file gets the mode %04o, without set-uid, set-gid and sticky bits: run chmod in a unit or in runcmd", mode)
}

func doubtUnitName(name string) string {
	if path.Ext(name) != "" {
		return ""
	}
	return "systemd ignores a unit without a suffix, such as .service"
}

func doubtDropInName(name string) string {
	if path.Ext(name) == ".conf" {
		return ""
	}
	return "systemd ignores a drop-in whose name does not end with .conf"
}

// doubtHash accepts each scheme of crypt(3), its old hashes of 13 letters, and a locked password.
func doubtHash(hash string) string {
	if strings.ContainsAny(hash[:1], "$!*<_") || len(hash) == 13 {
		return ""
	}
	return "no password will match, because this is no hash: make one with mkpasswd, or use plain_text_passwd"
}
