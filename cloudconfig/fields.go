package cloudconfig

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
	"github.com/strakeproject/strake/internal/config/settings"
)

// This file defines all keys of a cloud-config.

var (
	validCommand     = regexp.MustCompile(`^(start|stop|restart|reload|try-restart|reload-or-restart|reload-or-try-restart)$`)
	validEncoding    = regexp.MustCompile(`^(text/plain|base64|b64|gz|gzip|gz\+base64|gzip\+base64|gz\+b64|gzip\+b64)$`)
	validPermissions = regexp.MustCompile(`^(0o?)?[0-7]{3,4}$`)
	validOwner       = regexp.MustCompile(`^([^:\s]+(:[^:\s]*)?|:[^:\s]+)$`)
	validSudo        = regexp.MustCompile(`^` + sudoWho + ` *= *(\((` + sudoWho + `)?(:` + sudoWho + `)?\) *)?` + sudoCommand + `( *, *` + sudoCommand + `)*$`)
	validUserName    = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]*\$?$`)
	validPackage     = regexp.MustCompile(`^[A-Za-z0-9][\w.+:~/=-]*$`)
	validHash        = regexp.MustCompile(`^\$(1|2[aby]?|5|6|7|y|gy)\$[^:\s]+\$[^:\s]+$`)
	validStrategy    = regexp.MustCompile(`^(etcd-lock|reboot|off)$`)
)

// These regular expressions match the parts of a sudo rule. sudoWho matches a list of hosts or
// users, and sudoCommand a command with its tags.
const (
	sudoName    = `[%+]?[\w*][\w.*-]*`
	sudoWho     = sudoName + `(?: *, *` + sudoName + `)*`
	sudoTags    = `(?:(?:NO)?(?:PASSWD|EXEC|SETENV|LOG_INPUT|LOG_OUTPUT|MAIL|FOLLOW|INTERCEPT): *)*`
	sudoCommand = sudoTags + `!?(?:[A-Z][A-Z0-9_]*|(?:sudoedit )?/\w(?:[^,:=\\#"\n]|\\[,:=\\])*)`
)

// importUnsupported is the error for the key ssh_import_id.
const importUnsupported = "keys are not fetched from GitHub or Launchpad; list them in ssh_authorized_keys"

// importDeprecated is the reason why the keys coreos_ssh_import_* are deprecated.
const importDeprecated = "trying to fetch from a remote endpoint introduces too many intermittent errors"

func configFields(c *Config) []field {
	return []field{
		{key: "hostname", to: text(&c.Hostname), doubt: doubtHostname},
		{key: "fqdn", to: text(&c.FQDN), check: checkOneLine},
		{key: "timezone", to: text(&c.Timezone), check: checkTimezone, doubt: doubtTimezone},
		{key: "final_message", to: text(new(string)), alias: true}, // only a line in the log of cloud-init
		{key: "ssh_authorized_keys", to: sshKeys(&c.SSHAuthorizedKeys)},
		{key: "users", to: structs(&c.Users, userFields, User{Name: defaultUser})},
		{key: "ssh_import_id", to: unsupported(importUnsupported)},
		{key: "password", to: passwords(&c.Passwords, defaultUser+":"), alias: true},
		{key: "chpasswd", to: chpasswd(&c.Passwords)},
		{key: "ssh_pwauth", to: yesNo(&c.SSHPasswords)},
		{key: "write_files", to: fileTexts(&c.WriteFiles)},
		{key: "manage_etc_hosts", to: etcHosts(&c.ManageEtcHosts), check: checkHosts},
		{key: "bootcmd", to: commands(&c.Setup.BootCommands)},
		{key: "runcmd", to: commands(&c.Setup.Commands)},
		{key: "packages", to: packages(&c.Setup.Packages)},
		{key: "package_update", to: flag(&c.Setup.UpdatePackages)},
		{key: "package_upgrade", to: flag(&c.Setup.UpgradePackages)},
		{key: "coreos", to: section(coreosFields(&c.CoreOS))},
		{key: "strake", to: strakeSection(&c.Strake)},
	}
}

func coreosFields(c *CoreOS) []field {
	return []field{
		{key: "etcd", to: etcd.section(&c.Etcd)},
		{key: "etcd2", to: etcd2.section(&c.Etcd2)},
		{key: "fleet", to: fleet.section(&c.Fleet)},
		{key: "flannel", to: flannel.section(&c.Flannel)},
		{key: "locksmith", to: locksmith.section(&c.Locksmith)},
		{key: "update", to: section([]field{
			{key: "reboot_strategy", to: text(&c.Update.RebootStrategy), valid: validStrategy, check: checkStrategy},
			{key: "group", to: text(&c.Update.Group), check: checkOneLine},
			{key: "server", to: text(&c.Update.Server), check: checkOneLine},
		})},
		{key: "oem", to: section([]field{
			{key: "id", to: text(&c.OEM.ID), check: checkOneLine},
			{key: "name", to: text(&c.OEM.Name)},
			{key: "version_id", to: text(&c.OEM.VersionID), check: checkOneLine},
			{key: "home_url", to: text(&c.OEM.HomeURL)},
			{key: "bug_report_url", to: text(&c.OEM.BugReportURL)},
		})},
		{key: "units", to: structs(&c.Units, unitFields)},
	}
}

func userFields(u *User) []field {
	return []field{
		{key: "name", to: text(&u.Name), check: checkUserName},
		{key: "passwd", to: text(&u.PasswordHash), check: checkHash, doubt: doubtHash},
		{key: "hashed_passwd", to: text(&u.PasswordHash), check: checkHash, doubt: doubtHash, alias: true},
		{key: "plain_text_passwd", to: text(&u.PasswordText)},
		{key: "gecos", to: text(&u.GECOS)},
		{key: "homedir", to: text(&u.HomeDir)},
		{key: "no_create_home", to: flag(&u.NoCreateHome)},
		{key: "primary_group", to: text(&u.PrimaryGroup)},
		{key: "groups", to: names(&u.Groups)},
		{key: "no_user_group", to: flag(&u.NoUserGroup)},
		{key: "system", to: flag(&u.System)},
		{key: "no_log_init", to: flag(&u.NoLogInit)},
		{key: "shell", to: text(&u.Shell)},
		{key: "uid", to: text(&u.UID), check: checkNumber},
		{key: "lock_passwd", to: flag(&u.LockPassword)},
		{key: "sudo", to: sudo(&u.Sudo)},
		{key: "ssh_import_id", to: unsupported(importUnsupported)},
		{key: "ssh_authorized_keys", to: sshKeys(&u.SSHAuthorizedKeys)},
		{key: "coreos_ssh_import_github", to: oneOf(&u.SSHImportGithubUsers), alias: true, deprecated: importDeprecated},
		{key: "coreos_ssh_import_github_users", to: texts(&u.SSHImportGithubUsers), deprecated: importDeprecated},
		{key: "coreos_ssh_import_url", to: text(&u.SSHImportURL), deprecated: importDeprecated},
	}
}

func unitFields(u *Unit) []field {
	return []field{
		{key: "name", to: text(&u.Name), check: checkUnitName, doubt: doubtUnitName},
		{key: "runtime", to: flag(&u.Runtime)},
		{key: "mask", to: flag(&u.Mask)},
		{key: "enable", to: flag(&u.Enable)},
		{key: "command", to: text(&u.Command), valid: validCommand, check: checkCommand},
		{key: "content", to: text(&u.Content)},
		{key: "drop_ins", to: structs(&u.DropIns, func(i *DropIn) []field {
			return []field{
				{key: "name", to: text(&i.Name), check: checkFileName, doubt: doubtDropInName},
				{key: "content", to: text(&i.Content)},
			}
		})},
	}
}

// unsupported returns a target that rejects every value except an empty one.
func unsupported(reason string) target {
	return target{typeName: "string", decode: func(d *decoder, at location) bool {
		if s, err := readScalar(at.value); len(at.value.Content) > 0 || err == nil && s.text != "" {
			d.reject(ruleValues, at, reason)
		}
		return true
	}}
}

// names returns a target for a list of names. An item can contain several names, separated by
// commas.
func names(to *[]string) target {
	var list []string
	t := texts(&list)
	return target{typeName: t.typeName, decode: func(d *decoder, at location) bool {
		list = nil
		ok := t.decode(d, at)
		for _, item := range list {
			for name := range strings.SplitSeq(item, ",") {
				if name = strings.TrimSpace(name); name != "" {
					*to = append(*to, name)
				}
			}
		}
		return ok
	}, encode: texts(to).encode}
}

// sudo returns a target for a list of sudo rules. It rejects invalid rules, because one invalid
// rule in /etc/sudoers.d disables sudo for all users. The value false means no rule.
func sudo(to *[]string) target {
	var list []string
	t := texts(&list)
	return target{typeName: t.typeName, decode: func(d *decoder, at location) bool {
		list = nil
		if s, err := readScalar(at.value); err == nil && s.boolean != nil && !*s.boolean {
			return true
		}
		ok := t.decode(d, at)
		for _, rule := range list {
			if rule = strings.TrimSpace(rule); !validSudo.MatchString(rule) {
				d.reject(ruleValues, at, fmt.Sprintf("%q is not a valid sudo rule such as \"ALL=(ALL) NOPASSWD:ALL\"", rule))
				continue
			}
			*to = append(*to, rule)
		}
		return ok
	}, encode: texts(to).encode}
}

// chpasswd returns the target for the key chpasswd, which sets the passwords of several users.
func chpasswd(to *[]Password) target {
	return section([]field{
		{key: "expire", to: target{typeName: "bool", decode: func(d *decoder, at location) bool {
			expire := true
			ok := flag(&expire).decode(d, at)
			d.noExpire = ok && !expire
			return ok
		}, encode: func() *yaml.Node {
			if len(*to) == 0 || (*to)[0].Expire {
				return nil
			}
			return plainNode("false")
		}}},
		{key: "list", to: passwords(to, ""), alias: true},
		{key: "users", to: passwordUsers(to)},
	})
}

// passwords returns a target for lines of the form "user:password". For lines that contain only a
// password, the prefix supplies the user, as in "default:".
func passwords(to *[]Password, prefix string) target {
	var list []string
	t := texts(&list)
	return target{typeName: t.typeName, decode: func(d *decoder, at location) bool {
		list = nil
		ok := t.decode(d, at)
		for _, item := range list {
			for line := range strings.Lines(item) {
				user, word, both := strings.Cut(prefix+strings.TrimSpace(line), ":")
				if !both && user == "" {
					continue
				}
				p := Password{User: user, Text: word}
				if validHash.MatchString(word) {
					p.Hash, p.Text = word, ""
				}
				d.password(to, p, at)
			}
		}
		return ok
	}}
}

// passwordUsers returns the target for chpasswd.users, a list of mappings with name, password and
// type.
func passwordUsers(to *[]Password) target {
	type item struct{ name, password, kind string }
	var list []item
	t := structs(&list, func(i *item) []field {
		return []field{
			{key: "name", to: text(&i.name), check: checkUserName},
			{key: "password", to: text(&i.password)},
			{key: "type", to: text(&i.kind)},
		}
	})
	return target{typeName: t.typeName, decode: func(d *decoder, at location) bool {
		list = nil
		ok := t.decode(d, at)
		for _, i := range list {
			p := Password{User: i.name, Hash: i.password}
			switch i.kind {
			case "text":
				p.Hash, p.Text = "", i.password
			case "RANDOM":
				p.Hash, p.Text = "", i.kind
			}
			d.password(to, p, at)
		}
		return ok
	}, encode: func() *yaml.Node {
		list = nil
		for _, p := range *to {
			i := item{name: p.User, password: p.Hash}
			if p.Hash == "" {
				i.password, i.kind = p.Text, "text"
			}
			list = append(list, i)
		}
		return t.encode()
	}}
}

// password appends a password to the list, or rejects it if it is invalid.
func (d *decoder) password(to *[]Password, p Password, at location) {
	switch {
	case p.User == "" || checkUserName(p.User) != nil || p.Hash+p.Text == "":
		d.reject(ruleValues, at, "user or password is missing")
	case p.Text == "RANDOM" || p.Text == "R":
		d.reject(ruleValues, at, fmt.Sprintf("random passwords are not supported; set a password for user %s", p.User))
	case checkHash(p.Hash) != nil:
		d.reject(ruleValues, at, checkHash(p.Hash).Error())
	default:
		*to = append(*to, p)
	}
}

// yesNo returns a target that stores "yes" for true, "no" for false and "" for "unchanged".
func yesNo(to *string) target {
	return target{typeName: "bool", decode: func(d *decoder, at location) bool {
		s, ok := d.scalar(at)
		switch strings.ToLower(s.text) {
		case "true", "yes", "on", "1":
			*to = "yes"
		case "false", "no", "off", "0":
			*to = "no"
		case "unchanged":
			*to = ""
		default:
			return false
		}
		return ok
	}, encode: func() *yaml.Node {
		switch *to {
		case "yes":
			return plainNode("true")
		case "no":
			return plainNode("false")
		}
		return nil
	}}
}

// commands returns a target for the lines of a shell script. An item is either a line, or a list
// of arguments. Arguments are quoted.
func commands(to *[]string) target {
	return target{typeName: "[]string", decode: func(d *decoder, at location) bool {
		return d.items(at, func() { *to = nil }, func(item location) bool {
			if item.value.Kind != yaml.SequenceNode {
				s, ok := d.scalar(item)
				if ok && !s.null {
					*to = append(*to, s.text)
				}
				return ok
			}
			var words []string
			ok := texts(&words).decode(d, item)
			*to = append(*to, shellWords(words))
			return ok
		}, "string or []string")
	}, encode: texts(to).encode}
}

// packages returns a target for a list of packages. An item is a name, a list of name and
// version, or a mapping from a package manager to its packages.
func packages(to *[]string) target {
	return target{typeName: "[]string", decode: func(d *decoder, at location) bool {
		return d.items(at, func() { *to = nil }, func(item location) bool {
			var words []string
			if item.value.Kind == yaml.MappingNode {
				d.mapping(item.value, item.path, []field{
					{key: "apt", to: packages(to)},
					{key: "snap", to: unsupported("snaps are not installed; use runcmd")},
				})
				return true
			}
			if !texts(&words).decode(d, item) || len(words) == 0 || len(words) > 2 {
				return false
			}
			name := strings.Join(words, "=")
			if !validPackage.MatchString(name) {
				d.reject(ruleValues, item, fmt.Sprintf("%q is not a valid package name", name))
				return true
			}
			*to = append(*to, name)
			return true
		}, "string or []string")
	}, encode: texts(to).encode}
}

// oneOf returns a target that appends one string to a list.
func oneOf(to *[]string) target {
	return target{typeName: "string", decode: func(d *decoder, at location) bool {
		var s string
		ok := text(&s).decode(d, at)
		if s != "" {
			*to = append(*to, s)
		}
		return ok
	}}
}

// etcHosts returns a target that stores "localhost", or "true" for each value that cloud-init
// accepts as true.
func etcHosts(to *string) target {
	return target{typeName: "string", decode: func(d *decoder, at location) bool {
		var s string
		ok := text(&s).decode(d, at)
		*to, _ = hostsMode(s)
		return ok
	}, encode: func() *yaml.Node { return plainNode(*to) }}
}

func checkHosts(text string) error {
	_, err := hostsMode(text)
	return err
}

func hostsMode(text string) (string, error) {
	switch strings.ToLower(text) {
	case "localhost":
		return "localhost", nil
	case "true", "yes", "on", "1", "template":
		return "true", nil
	case "false", "no", "off", "0", "":
		return "", nil
	}
	return "", fmt.Errorf("invalid option %q (only true, false and localhost)", text)
}

func checkStrategy(text string) error {
	if !validStrategy.MatchString(text) {
		return fmt.Errorf("invalid value %q (valid options: %q)", text, validStrategy)
	}
	return nil
}

func checkCommand(text string) error {
	if !validCommand.MatchString(text) {
		return fmt.Errorf("unsupported systemd command %q", text)
	}
	return nil
}

// checkUserName returns an error for names that useradd rejects, and for names with characters
// that have a special meaning in /etc/passwd or /etc/sudoers.
func checkUserName(name string) error {
	if !validUserName.MatchString(name) {
		return errors.New("invalid user name")
	}
	return nil
}

// checkHash returns an error for a hash with characters that separate fields or lines in
// /etc/shadow.
func checkHash(hash string) error {
	if strings.ContainsAny(hash, ":\r\n\x00") {
		return errors.New("invalid password hash")
	}
	return nil
}

// checkUnitName returns an error for names that lead out of the unit directory, such as "../a".
func checkUnitName(name string) error {
	if checkFileName(name) != nil {
		return fmt.Errorf("%q is not a valid unit name", name)
	}
	return nil
}

func checkFileName(name string) error {
	if strings.ContainsAny(name, "/\x00") || name == "." || name == ".." {
		return fmt.Errorf("%q is not a valid file name", name)
	}
	return nil
}

// checkOwner returns an error for owners that chown(1) does not accept.
func checkOwner(owner string) error {
	if !validOwner.MatchString(owner) {
		return fmt.Errorf("%q is not a valid owner: want user, user:group or :group", owner)
	}
	return nil
}

func checkNumber(text string) error {
	if _, err := parseID(text); err != nil {
		return fmt.Errorf("%q is not a number", text)
	}
	return nil
}

// checkOneLine returns an error for a value with line breaks. Such a value could set other
// variables in a file with one assignment per line.
func checkOneLine(text string) error {
	if strings.ContainsAny(text, "\r\n\x00") {
		return errors.New("the value must be one line")
	}
	return nil
}

// discoveryOK reports whether text is an absolute URI or an absolute path.
func discoveryOK(text string) bool {
	_, err := url.ParseRequestURI(text)
	return err == nil
}

const defaultMode fs.FileMode = 0o644

// defaultModeOf returns the mode of a new file of write_files that has no permissions.
func defaultModeOf(name string) fs.FileMode {
	if name == settings.File {
		return settings.Mode
	}
	return defaultMode
}

// fileText is an item of write_files before decoding.
type fileText struct {
	at                                          location // of the item
	path, content, encoding, permissions, owner string
	append, deferred                            bool
	contentAt, pathAt                           location // of the values of these keys
}

// fileTexts returns the target for write_files.
func fileTexts(files *[]File) target {
	var f fileText
	fields := []field{ // f is reused for each item
		{key: "path", to: recordLocation(&f.pathAt, text(&f.path))},
		{key: "owner", to: text(&f.owner), check: checkOwner},
		{key: "permissions", to: text(&f.permissions), valid: validPermissions, check: checkPermissions, doubt: doubtPermissions},
		{key: "append", to: flag(&f.append)},
		{key: "defer", to: flag(&f.deferred)},
		{key: "encoding", to: text(&f.encoding), valid: validEncoding},
		{key: "content", to: recordLocation(&f.contentAt, text(&f.content))},
		{key: "source", to: unsupported("contents are not fetched; write them under content")},
	}
	return target{typeName: "[]struct", decode: func(d *decoder, at location) bool {
		d.files = slices.Grow(d.files, len(at.value.Content))
		return d.items(at, func() { d.files = nil }, func(item location) bool {
			if item.value.Kind != yaml.MappingNode {
				return false
			}
			f = fileText{at: item, contentAt: item, pathAt: item}
			before := len(d.rejected)
			d.mapping(item.value, item.path, fields)
			if len(d.rejected) == before { // omit a file with an invalid mode, owner or encoding
				d.files = append(d.files, f)
			}
			return true
		}, "struct")
	}, encode: func() *yaml.Node {
		return listNode(*files, func(file File) *yaml.Node {
			f = fileText{path: file.Path, owner: file.Owner, append: file.Append, deferred: file.Defer, content: file.Content}
			if file.Mode != defaultModeOf(file.Path) && !file.Append || file.Mode != 0 && file.Append {
				f.permissions = fmt.Sprintf("%04o", file.Mode)
			}
			if !isText(f.content) {
				f.content, f.encoding = wrapBase64(f.content), "base64"
			}
			return mappingNode(fields)
		})
	}}
}

// recordLocation wraps a target so that it also saves the value's location, for later errors.
func recordLocation(where *location, to target) target {
	return target{typeName: to.typeName, decode: func(d *decoder, at location) bool {
		*where = at
		return to.decode(d, at)
	}, encode: to.encode}
}

// key returns a location with the receiver's line and column, and with the path of a key inside
// item. For the item "write_files[0]" and the name "owner", the path is "write_files[0].owner".
func (at location) key(item location, name string) location {
	return location{line: at.line, column: at.column, path: item.path + "." + name}
}

// finishFiles converts the items of write_files to Files.
func (d *decoder) finishFiles() {
	var settingsAt *location
	for i := range d.files {
		f := &d.files[i]
		name := path.Join("/", f.path)
		if strings.HasSuffix(f.path, "/") || slices.Contains(systemDirs, name) {
			d.reject(rulePaths, f.pathAt.key(f.at, "path"), fmt.Sprintf("%q does not name a file", f.path))
			continue
		}
		content, err := d.decodeContent(f.content, f.encoding)
		if err != nil {
			d.addError(f.contentAt.key(f.at, "content"), fmt.Sprintf("contents of %s: %v", name, err))
			d.addEntry(ruleContents, SeverityError, f.contentAt, "content cannot be decoded as %q", f.encoding)
			continue
		}
		mode, _ := parsePermissions(f.permissions) // validated by checkPermissions
		switch {
		case f.permissions != "":
		case f.append:
			mode = 0
		default:
			mode = defaultModeOf(name)
		}
		d.config.WriteFiles = append(d.config.WriteFiles, File{Path: name, Content: content, Mode: mode, Owner: f.owner, Append: f.append, Defer: f.deferred})
		if name == settings.File {
			settingsAt = &f.at
		}
	}
	if settingsAt != nil {
		d.checkSettings(*settingsAt)
	}
}

// systemDirs are directories that exist on every machine. A file cannot replace them.
var systemDirs = []string{
	"/", "/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/lib64", "/media", "/mnt", "/opt", "/proc",
	"/root", "/run", "/sbin", "/srv", "/sys", "/tmp", "/usr", "/usr/bin", "/usr/lib", "/usr/local", "/var",
}

// decodeContent decodes base64, gzip, or gzip in base64.
func (d *decoder) decodeContent(content, encoding string) (string, error) {
	if encoding == "" || encoding == "text/plain" {
		return content, nil
	}
	if !validEncoding.MatchString(encoding) {
		return "", fmt.Errorf("unsupported encoding %q", encoding)
	}
	if strings.HasSuffix(encoding, "64") {
		raw, err := base64.StdEncoding.DecodeString(userdata.StripBlanks(content))
		if err != nil {
			return "", fmt.Errorf("unable to decode base64: %w", err)
		}
		content = string(raw)
	}
	if strings.HasPrefix(encoding, "gz") {
		raw, err := userdata.Gunzip([]byte(content), userdata.MaxDecoded-d.decoded)
		if err != nil {
			return "", fmt.Errorf("unable to decode gzip: %w", err)
		}
		content = string(raw)
	}
	d.decoded += int64(len(content))
	if d.decoded > userdata.MaxDecoded {
		return "", userdata.ErrTooLarge
	}
	return content, nil
}

func checkPermissions(text string) error {
	_, err := parsePermissions(text)
	return err
}

// parsePermissions parses octal permission bits. Like coreos-cloudinit 1.x, it drops the
// set-uid, set-gid and sticky bits.
func parsePermissions(text string) (fs.FileMode, error) {
	if text == "" {
		return defaultMode, nil
	}
	bits, err := strconv.ParseInt(strings.TrimPrefix(text, "0o"), 8, 32)
	if err != nil || bits < 0 {
		if errors.Is(err, strconv.ErrRange) {
			return 0, fmt.Errorf("file permissions %q are out of range", text)
		}
		return 0, fmt.Errorf("unable to parse file permissions %q as an octal number", text)
	}
	return fs.FileMode(bits) & fs.ModePerm, nil
}

// service defines the section of one service, such as coreos.etcd2. Its options become
// environment variables.
type service struct {
	prefix  string // of the environment variables
	options []option
	// report runs additional checks for the section. It can be nil.
	report func(d *decoder, at location)
}

// option is one option of a service. The drop-in lists the variables in the order of the
// options.
type option struct {
	key  string
	kind kind
	// name is the environment variable. If it is empty, the variable is prefix + upper-case
	// key.
	name       string
	valid      *regexp.Regexp
	deprecated string
}

// kind is the type of an option.
type kind int

const (
	str kind = iota
	num
	float
	boolean
)

// section returns a target that stores the options of a service in env.
func (s service) section(env *Environment) target {
	values := make([]string, len(s.options))
	fields := make([]field, len(s.options))
	for i, o := range s.options {
		fields[i] = o.field(&values[i])
	}
	inner := section(fields)
	return target{typeName: inner.typeName, decode: func(d *decoder, at location) bool {
		if !inner.decode(d, at) {
			return false
		}
		if s.report != nil {
			s.report(d, at)
		}
		*env = nil
		for i, o := range s.options {
			if values[i] != "" {
				*env = append(*env, Variable{Name: o.variable(s.prefix), Value: values[i]})
			}
		}
		return true
	}, encode: func() *yaml.Node {
		for i, o := range s.options {
			values[i] = env.Lookup(o.variable(s.prefix))
		}
		return inner.encode()
	}}
}

func (o option) field(to *string) field {
	f := field{key: o.key, deprecated: o.deprecated, valid: o.valid}
	switch o.kind {
	case num:
		f.to = integerText(to)
	case float:
		f.to = floatText(to)
	case boolean:
		f.to = flagText(to)
	default:
		f.to, f.check = text(to), checkOneLine
	}
	return f
}

func (o option) variable(prefix string) string {
	return cmp.Or(o.name, prefix+strings.ToUpper(o.key))
}

// reportDiscovery adds a warning for an invalid discovery URL.
func reportDiscovery(d *decoder, at location) {
	for _, p := range d.pairs(at.value) {
		value := follow(p.value)
		if follow(p.key).Value != "discovery" || value.Kind != yaml.ScalarNode {
			continue
		}
		if s, err := readScalar(value); err == nil && !discoveryOK(s.text) {
			d.addEntry(ruleDiscovery, SeverityWarning, location{line: p.key.Line, column: p.key.Column}, "discovery URL is not valid")
		}
	}
}

// etcd defines the section coreos.etcd. It contains options of etcd 0.4 and of etcd 2.
var etcd = service{prefix: "ETCD_", report: reportDiscovery, options: []option{
	{key: "addr"},
	{key: "advertise_client_urls"},
	{key: "bind_addr"},
	{key: "ca_file"},
	{key: "cert_file"},
	{key: "cluster_active_size", kind: num},
	{key: "cluster_remove_delay", kind: float},
	{key: "cluster_sync_interval", kind: float},
	{key: "cors"},
	{key: "data_dir"},
	{key: "discovery"},
	{key: "discovery_fallback"},
	{key: "discovery_srv"},
	{key: "discovery_proxy"},
	{key: "election_timeout", kind: num},
	{key: "force_new_cluster", kind: boolean},
	{key: "graphite_host"},
	{key: "heartbeat_interval", kind: num},
	{key: "http_read_timeout", kind: float},
	{key: "http_write_timeout", kind: float},
	{key: "initial_advertise_peer_urls"},
	{key: "initial_cluster"},
	{key: "initial_cluster_state"},
	{key: "initial_cluster_token"},
	{key: "key_file"},
	{key: "listen_client_urls"},
	{key: "listen_peer_urls"},
	{key: "max_result_buffer", kind: num},
	{key: "max_retry_attempts", kind: num},
	{key: "max_snapshots", kind: num},
	{key: "max_wals", kind: num},
	{key: "name"},
	{key: "peer_addr"},
	{key: "peer_bind_addr"},
	{key: "peer_ca_file"},
	{key: "peer_cert_file"},
	{key: "peer_election_timeout", kind: num},
	{key: "peer_heartbeat_interval", kind: num},
	{key: "peer_key_file"},
	{key: "peers"},
	{key: "peers_file"},
	{key: "proxy"},
	{key: "retry_interval", kind: float},
	{key: "snapshot", kind: boolean},
	{key: "snapshot_count", kind: num, name: "ETCD_SNAPSHOTCOUNT"},
	{key: "trace"},
	{key: "verbose", kind: boolean},
	{key: "very_verbose", kind: boolean},
	{key: "very_very_verbose", kind: boolean},
}}

// etcd2 defines the section coreos.etcd2, for etcd 2 and later.
var etcd2 = service{prefix: "ETCD_", options: []option{
	{key: "advertise_client_urls"},
	{key: "ca_file", deprecated: "ca_file obsoleted by trusted_ca_file and client_cert_auth"},
	{key: "cert_file"},
	{key: "client_cert_auth", kind: boolean},
	{key: "cors"},
	{key: "data_dir"},
	{key: "debug", kind: boolean},
	{key: "discovery"},
	{key: "discovery_fallback"},
	{key: "discovery_srv"},
	{key: "discovery_proxy"},
	{key: "election_timeout", kind: num},
	{key: "enable_pprof", kind: boolean},
	{key: "force_new_cluster", kind: boolean},
	{key: "heartbeat_interval", kind: num},
	{key: "initial_advertise_peer_urls"},
	{key: "initial_cluster"},
	{key: "initial_cluster_state"},
	{key: "initial_cluster_token"},
	{key: "key_file"},
	{key: "listen_client_urls"},
	{key: "listen_peer_urls"},
	{key: "log_package_levels"},
	{key: "max_snapshots", kind: num},
	{key: "max_wals", kind: num},
	{key: "name"},
	{key: "peer_ca_file", deprecated: "peer_ca_file obsoleted peer_trusted_ca_file and peer_client_cert_auth"},
	{key: "peer_cert_file"},
	{key: "peer_key_file"},
	{key: "peer_client_cert_auth", kind: boolean},
	{key: "peer_trusted_ca_file"},
	{key: "proxy", valid: regexp.MustCompile(`^(on|off|readonly)$`)},
	{key: "proxy_dial_timeout", kind: num},
	{key: "proxy_failure_wait", kind: num},
	{key: "proxy_read_timeout", kind: num},
	{key: "proxy_refresh_interval", kind: num},
	{key: "proxy_write_timeout", kind: num},
	{key: "snapshot_count", kind: num},
	{key: "strict_reconfig_check", kind: boolean},
	{key: "trusted_ca_file"},
	{key: "wal_dir"},
}}

var fleet = service{prefix: "FLEET_", options: []option{
	{key: "agent_ttl"},
	{key: "authorized_keys_file"},
	{key: "disable_engine", kind: boolean},
	{key: "engine_reconcile_interval", kind: float},
	{key: "etcd_cafile"},
	{key: "etcd_certfile"},
	{key: "etcd_keyfile"},
	{key: "etcd_key_prefix"},
	{key: "etcd_request_timeout", kind: float},
	{key: "etcd_servers"},
	{key: "etcd_username"},
	{key: "etcd_password"},
	{key: "metadata"},
	{key: "public_ip"},
	{key: "token_limit", kind: num},
	{key: "verbosity", kind: num},
	{key: "verify_units", kind: boolean},
}}

var flannel = service{prefix: "FLANNELD_", options: []option{
	{key: "etcd_endpoints"},
	{key: "etcd_cafile"},
	{key: "etcd_certfile"},
	{key: "etcd_keyfile"},
	{key: "etcd_prefix"},
	{key: "etcd_username"},
	{key: "etcd_password"},
	{key: "ip_masq"},
	{key: "subnet_file"},
	{key: "interface", name: "FLANNELD_IFACE"},
	{key: "public_ip"},
}}

// locksmith defines the section coreos.locksmith. The variables of the reboot window have no
// prefix, because they have the same names in update.conf.
var locksmith = service{prefix: "LOCKSMITHD_", options: []option{
	{key: "endpoint"},
	{key: "etcd_cafile"},
	{key: "etcd_certfile"},
	{key: "etcd_keyfile"},
	{key: "etcd_username"},
	{key: "etcd_password"},
	{key: "group"},
	{
		key: "window_start", name: "REBOOT_WINDOW_START",
		valid: regexp.MustCompile(`^((?i:sun|mon|tue|wed|thu|fri|sat) )?0*([0-9]|1[0-9]|2[0-3]):0*([0-9]|[1-5][0-9])$`),
	},
	{
		key: "window_length", name: "REBOOT_WINDOW_LENGTH",
		valid: regexp.MustCompile(`^[-+]?([0-9]*(\.[0-9]*)?[a-z]+)+$`),
	},
}}
