package cloudconfig

import (
	"cmp"
	"crypto/sha512"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// users adds the steps for users, passwords and SSH keys.
func (p *planner) users() error {
	keys := &keyring{}
	named := make(map[string]bool)
	users, defaultName := p.withDefaultUser()
	for i, u := range users {
		if u.Name == "" {
			before := ""
			if i > 0 && users[i-1].Name != "" {
				before = fmt.Sprintf("; does it belong to user '%s' above it?", users[i-1].Name)
			}
			p.note("User object has no 'name' field, skipping%s", before)
			continue
		}
		if u.PasswordHash == "" && u.PasswordText != "" {
			u.PasswordHash = p.crypt(u.Name, u.PasswordText)
		}
		if problem := checkUser(u); problem != "" {
			p.step(Step{Op: OpUser, Target: u.Name, Problem: problem})
			continue
		}
		u.Shell = p.usableShell(u)
		switch account := p.accounts.users[u.Name]; {
		case account != nil:
			p.changeUser(u, account)
		case !named[u.Name]:
			p.createUser(u)
		}
		named[u.Name] = true
		if len(u.Sudo) > 0 {
			p.addFile(sudoersFile(u))
		}
		keys.add(u.Name, p.options.KeySet, u.SSHAuthorizedKeys...)
		for _, name := range u.SSHImportGithubUsers {
			keys.fetch(u.Name, "github-"+name, "https://api.github.com/users/"+name+"/keys")
		}
		if u.SSHImportURL != "" {
			keys.fetch(u.Name, "coreos-cloudinit-"+u.Name, u.SSHImportURL)
		}
	}
	p.passwords(named, defaultName)
	keys.add(defaultName, p.options.KeySet, p.config.SSHAuthorizedKeys...)
	p.authorize(keys)
	if !p.prune() {
		return nil
	}
	if !p.givesAccess(keys) {
		if len(p.before.Users) > 0 || len(p.before.Keys) > 0 {
			p.note("Keeping users and keys: the configuration gives no user a key or a password")
		}
		return nil
	}
	p.removeKeys(keys)
	p.disableUsers(named)
	return nil
}

// defaultUser is the name of the default user in a cloud-config.
const defaultUser = "default"

// withDefaultUser returns the users of the Config and the name of the default user. If the
// Config needs the default user and the machine does not have it, the list contains a new user
// with a shell and sudo rights, as in cloud images.
func (p *planner) withDefaultUser() (users []User, name string) {
	isNamed := func(name string) bool {
		return slices.ContainsFunc(p.config.Users, func(u User) bool { return u.Name == name })
	}
	name = p.options.DefaultUser
	for _, known := range []string{"core", "debian", "ubuntu", "admin", "ec2-user", "fedora", "centos", "rocky", "almalinux"} {
		if name == "" && (p.accounts.users[known] != nil || isNamed(known)) {
			name = known
		}
	}
	name = cmp.Or(name, "core")
	_, ours := p.before.Users[name]
	missing := p.accounts.users[name] == nil
	create := User{Name: name, Shell: "/bin/bash", Sudo: []string{"ALL=(ALL) NOPASSWD:ALL"}}
	for _, u := range p.config.Users {
		if u.Name == defaultUser {
			u.Name = name
			if missing || ours {
				u.Shell = cmp.Or(u.Shell, create.Shell)
				u.Sudo = append(u.Sudo, create.Sudo...)
			}
		}
		users = append(users, u)
	}
	needed := len(p.config.SSHAuthorizedKeys) > 0 || slices.ContainsFunc(p.config.Passwords, func(w Password) bool { return w.User == defaultUser })
	if needed && (missing || ours) && !isNamed(name) && !isNamed(defaultUser) {
		if missing {
			p.note("The configuration has keys or a password for the default user: creating user '%s'", name)
		}
		users = append(users, create)
	}
	return users, name
}

// passwords adds steps that set initial passwords. Each password is set only once.
func (p *planner) passwords(named map[string]bool, defaultName string) {
	for _, w := range p.config.Passwords {
		if w.User == defaultUser {
			w.User = defaultName
		}
		hash := w.Hash
		if hash == "" {
			hash = p.crypt(w.User, w.Text)
		}
		set := Step{
			Op: OpPassword, Target: w.User, argv: []string{"chpasswd", "-e"}, stdin: w.User + ":" + hash + "\n",
			done: "password " + w.User, boot: hash,
		}
		if p.before.Done[set.done] == hash {
			continue
		}
		if p.accounts.users[w.User] == nil && !named[w.User] {
			set.Problem = fmt.Sprintf("there is no user %q", w.User)
		}
		p.step(set)
		if w.Expire && set.Problem == "" {
			p.step(Step{Op: OpPassword, Target: w.User, argv: []string{"chage", "--lastday", "0", w.User}})
		}
	}
}

// crypt hashes a password with a salt derived from the user name and the machine ID. With a random
// salt, every run would compute a new hash and conclude that the password has changed.
func (p *planner) crypt(user, password string) string {
	id, _ := p.view.read("/etc/machine-id") // missing in an image
	return sha512Crypt(password, hashOf(string(id) + user)[:16])
}

// sudoersFile returns the file with the sudo rules of a user. The file name contains no dot,
// because sudo ignores files with a dot in the name.
func sudoersFile(u User) desiredFile {
	var b strings.Builder
	for _, rule := range u.Sudo {
		b.WriteString(u.Name + " " + rule + "\n")
	}
	name := "/etc/sudoers.d/90-coreos-cloudinit-" + strings.ReplaceAll(u.Name, ".", "%2e")
	return desiredFile{path: name, kind: regular, file: File{Content: b.String(), Mode: 0o440}}
}

// givesAccess reports whether the Config gives any user an SSH key or a password.
func (p *planner) givesAccess(r *keyring) bool {
	return slices.ContainsFunc(r.sets, func(s keySet) bool {
		return s.from != "" || slices.ContainsFunc(s.keys, looksLikeKey)
	}) || slices.ContainsFunc(p.config.Users, func(u User) bool {
		return u.hash() != "" && strings.TrimLeft(u.hash(), "*!") == u.hash()
	})
}

// looksLikeKey reports whether a line has the form "TYPE KEY".
func looksLikeKey(line string) bool { return strings.Contains(line, " ") }

// disableUsers adds steps that disable users which an earlier run created and no configuration
// contains.
func (p *planner) disableUsers(named map[string]bool) {
	for _, name := range slices.Sorted(maps.Keys(p.before.Users)) {
		_, wanted := p.others.Users[name]
		wanted = wanted || len(p.others.Keys[name]) > 0
		switch {
		case named[name]:
		case p.accounts.users[name] == nil || wanted:
			delete(p.plan.state.Users, name)
		case !p.before.Users[name].Disabled || !p.accounts.users[name].disabled() && !p.accounts.users[name].hashIsUnreadable:
			p.step(Step{Op: OpUser, Target: name, argv: []string{"usermod", "--lock", "--expiredate", "1", "--", name}})
		}
	}
}

// usableShell returns the shell of a user, or "" if the shell is not installed. sshd refuses users
// whose shell does not exist.
func (p *planner) usableShell(u User) string {
	exists := func(name string) bool {
		at, err := p.view.resolve(name, true)
		if err == nil {
			_, err = fs.Stat(p.view.root, at)
		}
		return err == nil
	}
	if u.Shell == "" || exists(u.Shell) || !exists("/bin/sh") { // without /bin/sh, the image is incomplete: keep the shell
		return u.Shell
	}
	p.note("User '%s' does not get the shell %s: it does not exist", u.Name, u.Shell)
	return ""
}

// checkUser returns the reason why a user is invalid, or "".
func checkUser(u User) string {
	if err := cmp.Or(checkUserName(u.Name), checkHash(u.PasswordHash)); err != nil {
		return err.Error()
	}
	return ""
}

// createUser adds steps that create a user and the missing groups.
func (p *planner) createUser(u User) {
	p.createGroups(u)
	args := []string{"useradd", "--password", cmp.Or(u.hash(), "*")}
	add := func(given bool, words ...string) {
		if given {
			args = append(args, words...)
		}
	}
	add(u.GECOS != "", "--comment", u.GECOS)
	add(u.UID != "", "--uid", u.UID)
	add(u.HomeDir != "", "--home-dir", u.HomeDir)
	add(u.NoCreateHome, "--no-create-home")
	add(!u.NoCreateHome, "--create-home")
	add(u.PrimaryGroup != "", "--gid", u.PrimaryGroup)
	add(len(u.Groups) > 0, "--groups", strings.Join(u.Groups, ","))
	add(u.NoUserGroup, "--no-user-group")
	add(u.System, "--system")
	add(u.NoLogInit, "--no-log-init")
	add(u.Shell != "", "--shell", u.Shell)
	p.step(Step{Op: OpUser, Target: u.Name, argv: append(args, "--", u.Name), made: true})
}

// hash returns the password field for /etc/shadow, or "" if the Config sets no password.
func (u User) hash() string {
	if u.LockPassword && u.PasswordHash != "" {
		return "!" + u.PasswordHash
	}
	return u.PasswordHash
}

// createGroups adds steps that create the missing groups of a user.
func (p *planner) createGroups(u User) {
	for _, name := range append(slices.Clone(u.Groups), u.PrimaryGroup) {
		if _, ok := p.groups[name]; ok || name == "" {
			continue
		}
		if _, err := parseID(name); err == nil {
			continue
		}
		p.groups[name] = -1
		p.step(Step{Op: OpGroup, Target: name, argv: []string{"groupadd", "--system", "--", name}})
	}
}

// changeUser adds steps that update an existing user. If the user existed before the first run,
// only the password changes.
func (p *planner) changeUser(u User, now *account) {
	was, ours := p.before.Users[u.Name]
	if other := p.others.Users[u.Name]; !ours && other.Disabled {
		was, ours = other, true
	}
	if was.Unfinished {
		p.finishUser(u, now)
	}
	if ours {
		if args := p.userChanges(u, now, was); len(args) > 0 {
			p.createGroups(u)
			p.step(Step{Op: OpUser, Target: u.Name, argv: append(append([]string{"usermod"}, args...), "--", u.Name), made: true})
		}
	}
	if ours && !u.NoCreateHome {
		if home, err := p.view.look(cmp.Or(u.HomeDir, now.home)); was.Unfinished || err == nil && home.kind == absent {
			p.step(Step{Op: OpHome, Target: u.Name})
		}
	}
	hash := u.hash()
	if u.LockPassword && hash == "" && strings.Trim(now.hash, "!*") != "" {
		hash = "!" + strings.TrimLeft(now.hash, "!")
	}
	if hash != "" && (now.hashIsUnreadable || now.hash != hash) {
		p.step(Step{Op: OpPassword, Target: u.Name, argv: []string{"chpasswd", "-e"}, stdin: u.Name + ":" + hash + "\n"})
		now.hash, now.hashIsUnreadable = hash, false
	}
}

// finishUser adds steps that complete a user after useradd was killed. In that case the group
// or the line in /etc/shadow can be missing.
func (p *planner) finishUser(u User, now *account) {
	if now.group == "" && u.PrimaryGroup == "" && !u.NoUserGroup {
		p.step(Step{Op: OpGroup, Target: u.Name, argv: []string{"groupadd", "--gid", strconv.Itoa(now.gid), "--", u.Name}})
	}
	if now.hashIsMissing && u.PasswordHash == "" {
		p.step(Step{Op: OpPassword, Target: u.Name, argv: []string{"chpasswd", "-e"}, stdin: u.Name + ":*\n"})
	}
}

// userChanges returns the arguments of usermod that update a user, or nil if nothing changes.
func (p *planner) userChanges(u User, now *account, was userState) []string {
	var args []string
	if was.Disabled {
		args = append(args, "--expiredate", "")
		if u.PasswordHash == "" {
			args = append(args, "--password", "*")
		}
	}
	for _, f := range []struct{ flag, want, now string }{
		{"--comment", u.GECOS, now.gecos},
		{"--home", u.HomeDir, now.home},
		{"--gid", u.PrimaryGroup, now.group},
		{"--shell", u.Shell, now.shell},
	} {
		if f.want != "" && f.want != f.now {
			args = append(args, f.flag, f.want)
		}
	}
	wanted := slices.Compact(slices.Sorted(slices.Values(u.Groups)))
	if has := slices.Compact(slices.Sorted(slices.Values(now.others))); !slices.Equal(wanted, has) {
		args = append(args, "--groups", strings.Join(u.Groups, ","))
	}
	return args
}

// keyring is the list of SSH key sets in the Config.
type keyring struct {
	sets []keySet
}

type keySet struct {
	user, name string
	keys       []string
	from       string // URL of the keys, or empty
}

func (r *keyring) find(user, name string) *keySet {
	i := slices.IndexFunc(r.sets, func(s keySet) bool { return s.user == user && s.name == name })
	if i < 0 {
		i = len(r.sets)
		r.sets = append(r.sets, keySet{user: user, name: name})
	}
	return &r.sets[i]
}

// add adds keys to a set. It skips duplicates. A text can contain several keys, one per line.
func (r *keyring) add(user, name string, keys ...string) {
	for _, key := range keys {
		for line := range strings.Lines(key) {
			if line = strings.TrimSpace(line); line == "" {
				continue
			}
			if s := r.find(user, name); !slices.Contains(s.keys, line) {
				s.keys = append(s.keys, line)
			}
		}
	}
}

func (r *keyring) fetch(user, name, url string) { r.find(user, name).from = url }

// authorize adds steps for key sets that differ from the key sets on the machine. Sets with keys
// from a URL come last.
func (p *planner) authorize(r *keyring) {
	slices.SortStableFunc(r.sets, func(a, b keySet) int { return min(len(a.from), 1) - min(len(b.from), 1) })
	for _, s := range r.sets {
		step := Step{Op: OpKeys, Target: s.user, keySet: s.name, keys: s.keys, keysFrom: s.from}
		if strings.Contains(s.name, "/") || strings.HasPrefix(s.name, ".") {
			step.Problem = fmt.Sprintf("%q is not a valid name of a key set", s.name)
		}
		for _, key := range s.keys {
			if !looksLikeKey(key) {
				p.note("A key of user %s looks invalid: %.40q", s.user, key)
			}
		}
		if s.from == "" && step.Problem == "" {
			if !p.options.Keep {
				delete(p.plan.state.Authorized, s.user)
			}
			p.plan.state.authorize(s.user, s.keys)
			same, err := p.compareKeys(&step, p.options.Keep || !slices.ContainsFunc(s.keys, looksLikeKey))
			if err != nil {
				step.Problem = err.Error()
			}
			if same {
				continue
			}
		}
		p.step(step)
	}
}

// removeKeys adds steps that remove key sets which an earlier run created and the Config no
// longer contains.
func (p *planner) removeKeys(r *keyring) {
	for _, user := range slices.Sorted(maps.Keys(p.before.Keys)) {
		for _, name := range p.before.Keys[user] {
			switch {
			case slices.ContainsFunc(r.sets, func(s keySet) bool { return s.user == user && s.name == name }):
				continue
			case p.accounts.users[user] == nil:
				p.plan.state.removeKeys(user, name)
				continue
			}
			step := Step{Op: OpKeys, Target: user, keySet: name}
			if slices.Contains(p.others.Keys[user], name) {
				same, err := p.compareKeys(&step, false)
				if err != nil {
					step.Problem = err.Error()
				}
				if same {
					p.plan.state.removeKeys(user, name)
					continue
				}
			}
			p.step(step)
		}
	}
}

// compareKeys reports whether the step's SSH key set is already up to date on the machine. Because
// the step replaces the whole set, compareKeys first adds the installed keys that must stay to
// s.keys: the keys of other configurations, or all keys if keep is true.
func (p *planner) compareKeys(s *Step, keep bool) (same bool, err error) {
	account := p.accounts.users[s.Target]
	if account == nil {
		return false, nil
	}
	at, err := p.view.resolve(account.home, true)
	if err != nil {
		return false, err
	}
	home, err := fs.Sub(p.view.root, at)
	if err != nil {
		return false, err
	}
	sets, err := keySets(fsView{home})
	if err != nil {
		return false, err
	}
	others := p.others.Authorized[s.Target]
	// Keep all keys if another configuration shares this set and its keys are unknown. Older state
	// files list only the name of the set.
	keep = keep || others == nil && slices.Contains(p.others.Keys[s.Target], s.keySet)
	var keys []string
	for line := range strings.Lines(sets[s.keySet]) {
		key := strings.TrimSpace(line)
		if key != "" && (keep || slices.Contains(s.keys, key) || slices.Contains(others, key)) {
			keys = append(keys, key)
		}
	}
	for _, key := range s.keys {
		if !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	s.keys = keys
	changes, err := keyFiles(fsView{home}, s.keySet, keys)
	if errors.Is(err, errKeySetDisabled) {
		p.note("Skipping keys %s of user %s: the key set is disabled", s.keySet, s.Target)
		return true, nil
	}
	return len(changes) == 0, err
}

// account is a user in /etc/passwd.
type account struct {
	name             string
	uid, gid         int
	gecos            string
	home, shell      string
	group            string   // name of the primary group, or empty
	others           []string // other groups of the user
	hash             string   // password field in /etc/shadow
	expires          string   // expiry date in /etc/shadow, in days since 1970
	hashIsUnreadable bool
	hashIsMissing    bool // the user has no line in /etc/shadow
}

// disabled reports whether the account is locked and expired.
func (a *account) disabled() bool { return strings.HasPrefix(a.hash, "!") && a.expires != "" }

// accounts are the users and groups of a machine.
type accounts struct {
	users  map[string]*account
	groups map[string]int
}

// accounts reads /etc/passwd, /etc/group and /etc/shadow. Missing files count as empty.
func (v fsView) accounts() (accounts, error) {
	a := accounts{users: make(map[string]*account), groups: make(map[string]int)}
	passwd, err := v.table("/etc/passwd", 7)
	if err != nil {
		return a, err
	}
	groups, err := v.table("/etc/group", 4)
	if err != nil {
		return a, err
	}
	shadow, shadowErr := v.table("/etc/shadow", 2)
	for _, row := range passwd {
		uid, _ := strconv.Atoi(row[2])
		gid, _ := strconv.Atoi(row[3])
		a.users[row[0]] = &account{
			name: row[0], uid: uid, gid: gid, gecos: row[4], home: row[5], shell: row[6],
			hashIsUnreadable: shadowErr != nil, hashIsMissing: shadowErr == nil,
		}
	}
	for _, row := range groups {
		gid, _ := strconv.Atoi(row[2])
		a.groups[row[0]] = gid
		for _, u := range a.users {
			if u.gid == gid {
				u.group = row[0]
			}
		}
		for name := range strings.SplitSeq(row[3], ",") {
			if u := a.users[name]; u != nil {
				u.others = append(u.others, row[0])
			}
		}
	}
	for _, row := range shadow {
		if u := a.users[row[0]]; u != nil {
			u.hash, u.hashIsMissing = row[1], false
			if len(row) > 7 {
				u.expires = row[7]
			}
		}
	}
	return a, nil
}

// table reads a file with colon-separated fields. It skips lines with too few fields.
func (v fsView) table(name string, fields int) ([][]string, error) {
	text, err := v.read(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var rows [][]string
	for line := range strings.Lines(string(text)) {
		if row := strings.Split(strings.TrimRight(line, "\r\n"), ":"); len(row) >= fields {
			rows = append(rows, row)
		}
	}
	return rows, err
}

// owner returns the IDs for an owner as in chown(1): "user", "user:group", ":group" or numbers.
// "user:" selects the primary group of the user. An ID of -1 means no change.
func (a accounts) owner(text string) (uid, gid int, err error) {
	name, group, both := strings.Cut(text, ":")
	uid, gid = -1, -1
	if name != "" {
		if u := a.users[name]; u != nil {
			uid = u.uid
			if both && group == "" {
				gid = u.gid
			}
		} else if uid, err = parseID(name); err != nil {
			return -1, -1, fmt.Errorf("there is no user %q", name)
		}
	}
	if group != "" {
		if g, ok := a.groups[group]; ok {
			gid = g
		} else if gid, err = parseID(group); err != nil {
			return -1, -1, fmt.Errorf("there is no group %q", group)
		}
	}
	return uid, gid, nil
}

func parseID(text string) (int, error) {
	n, err := strconv.ParseUint(text, 10, 31)
	return int(n), err
}

// sha512Crypt returns the SHA-512 hash of a password for /etc/shadow ("$6$..."), with 5000
// rounds.
func sha512Crypt(password, salt string) string {
	sum := func(parts ...string) string {
		s := sha512.Sum512([]byte(strings.Join(parts, "")))
		return string(s[:])
	}
	// fill repeats sum until it is as long as text.
	fill := func(sum, text string) string {
		return strings.Repeat(sum, len(text)/len(sum)+1)[:len(text)]
	}
	second := sum(password, salt, password)
	first := password + salt + fill(second, password)
	for n := len(password); n > 0; n >>= 1 {
		if n&1 != 0 {
			first += second
		} else {
			first += password
		}
	}
	digest := sum(first)
	p := fill(sum(strings.Repeat(password, len(password))), password)
	s := fill(sum(strings.Repeat(salt, 16+int(digest[0]))), salt)
	for round := range 5000 {
		from, to := digest, p
		if round%2 != 0 {
			from, to = p, digest
		}
		if round%3 != 0 {
			from += s
		}
		if round%7 != 0 {
			from += p
		}
		digest = sum(from, to)
	}
	return "$6$" + salt + "$" + cryptBase64(digest)
}

// cryptBase64 encodes a digest. crypt(3) uses its own alphabet and byte order.
func cryptBase64(digest string) string {
	const alphabet = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	var b strings.Builder
	put := func(bits uint, count int) {
		for ; count > 0; count-- {
			b.WriteByte(alphabet[bits&63])
			bits >>= 6
		}
	}
	x, y, z := 0, 21, 42
	for range 21 {
		put(uint(digest[x])<<16|uint(digest[y])<<8|uint(digest[z]), 4)
		x, y, z = y+1, z+1, x+1
	}
	put(uint(digest[63]), 2)
	return b.String()
}
