package podman

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// This file gives a unit with Owner= what the owner's rootless Podman would give it. Podman stays root.
// See "--uidmap" and "--userns" in podman-run(1), and "Specifiers" in systemd.unit(5).

var validOwner = lazy.Regexp(`^[A-Za-z_][\w.-]*(:(/[\w.@+-]+)+)?$`)

// ParseOwner parses NAME or NAME:HOME. The results are empty for root, and for an invalid value.
func ParseOwner(value string) (name, home string, ok bool) {
	name, home, _ = strings.Cut(value, ":")
	if ok = validOwner().MatchString(value); !ok || name == "root" {
		return "", "", ok
	}
	return name, path.Clean(cmp.Or(home, "/home/"+name)), true
}

// directories returns the pairs of specifier and directory that depend on the user.
func (p Part) directories() []string {
	if p.Home == "" {
		return []string{"%h", "/root", "%S", "/var/lib", "%C", "/var/cache", "%L", "/var/log", "%E", "/etc", "%t", "/run"}
	}
	return []string{
		"%h", p.Home, "${HOME}", p.Home, "%S", p.Home + "/.local/state", "%C", p.Home + "/.cache", "%L", p.Home + "/.local/state/log",
		"%E", p.Home + "/.config", "%D", p.Home + "/.local/share", "%t", "/run/user/%U", "${XDG_RUNTIME_DIR}", "/run/user/%U",
	}
}

// Account is a user of a machine.
type Account struct {
	Name, Group string
	// UIDs and GIDs have the ID of the user, and then the ranges of /etc/subuid or /etc/subgid.
	UIDs, GIDs []Range
}

// Range is a series of IDs.
type Range struct{ First, Count int }

// AsOwner returns a part of the bundle with the paths and IDs of an account. It may ask whether the
// image of the part has a USER.
func (b Bundle) AsOwner(p Part, a Account, imageHasUser func() bool) (Part, error) {
	uid, gid := strconv.Itoa(a.UIDs[0].First), strconv.Itoa(a.GIDs[0].First)
	p.Options, p.Overrides = p.forUser(p.Options, a, uid, gid), p.forUser(p.Overrides, a, uid, gid)
	if Section(p.Name) == "Volume" {
		for _, id := range []struct {
			key    string
			ranges []Range
		}{{"User", a.UIDs}, {"Group", a.GIDs}} {
			if n, err := strconv.Atoi(p.Get(id.key)); err == nil {
				for _, s := range onHost([]span{{0, n, 1}}, id.ranges) {
					p.Options = p.With(id.key, strconv.Itoa(s.outer))
				}
			}
		}
	}
	if !p.HasContainers() {
		return p, nil
	}
	p.Options = slices.DeleteFunc(p.Options, func(o Option) bool { // root's Podman has a bridge instead
		mode, _, _ := strings.Cut(o.Text(), ":")
		return o.Name == "Network" && (mode == "pasta" || mode == "slirp4netns")
	})
	holder := p // of the user namespace
	if pod := slices.IndexFunc(b.Parts, func(o Part) bool { return o.Name == p.Get("Pod") }); pod >= 0 {
		holder = b.Parts[pod]
		holder.Options = holder.forUser(holder.Options, a, uid, gid)
	}
	mode, settings := holder.userNS()
	if mode == "keep-id" {
		uid, gid = cmp.Or(settings["uid"], uid), cmp.Or(settings["gid"], gid)
		switch {
		case Section(p.Name) == "Kube":
			return p, fmt.Errorf("%s: UserNS=keep-id does not work with Owner= in a .kube file: remove it, or use a .pod file", p.Name)
		case Section(p.Name) != "Container":
		case p.All("User", "--user", "-u") == nil && !imageHasUser():
			p.Options = p.With("PodmanArgs", "--user="+uid+":"+gid)
		case settings["uid"]+settings["gid"] == "":
			p.Options = p.With("PodmanArgs", "--group-add="+gid)
		}
	}
	if holder.Name != p.Name || mode == "container" || mode == "ns" {
		return p, nil
	}
	uidMap, gidMap := Words(p.All("UIDMap", "--uidmap")...), Words(p.All("GIDMap", "--gidmap")...)
	switch mode {
	case "keep-id":
		uidMap, gidMap = []string{"+" + uid + ":0:1"}, []string{"+" + gid + ":0:1"}
	case "auto", "nomap":
		uidMap, gidMap = []string{fmt.Sprint("0:1:", total(a.UIDs)-1)}, []string{fmt.Sprint("0:1:", total(a.GIDs)-1)}
	}
	uids, errUIDs := idMap(uidMap, gidMap, "u", a.UIDs)
	gids, errGIDs := idMap(gidMap, uidMap, "g", a.GIDs)
	if err := cmp.Or(errUIDs, errGIDs); err != nil {
		return p, fmt.Errorf("%s: %w", p.Name, err)
	}
	for _, setting := range [][2]string{{"UserNS", "--userns"}, {"UIDMap", "--uidmap"}, {"GIDMap", "--gidmap"}} {
		p.Options = p.Without(setting[0], setting[1])
	}
	if Section(p.Name) == "Kube" { // "kube play" has no --uidmap
		p.Options = p.With("UserNS", fmt.Sprintf("auto:%s,%s,size=%d", format(uids, "uidmapping=", ","), format(gids, "gidmapping=", ","), min(total(a.UIDs), total(a.GIDs))))
	} else {
		p.Options = p.With("PodmanArgs", format(uids, "--uidmap=", " ")+" "+format(gids, "--gidmap=", " "))
	}
	return p, nil
}

// HasUserNS reports whether the IDs in a container may differ from those of the machine.
func (b Bundle) HasUserNS(p Part) bool {
	return slices.ContainsFunc(b.Parts, func(o Part) bool {
		mode, _ := o.userNS()
		isMapped := o.Home != "" || mode != "" && mode != "host" || o.All("UIDMap", "--uidmap", "--subuidname") != nil || o.Get("SubUIDMap") != ""
		return isMapped && (o.Name == p.Name || o.Name == p.Get("Pod"))
	})
}

// userNS parses a value such as "keep-id:uid=33,gid=33".
func (p Part) userNS() (mode string, settings map[string]string) {
	values := append([]string{""}, p.All("UserNS", "--userns")...)
	mode, rest, _ := strings.Cut(strings.Trim(values[len(values)-1], `"`), ":")
	return mode, Secret(rest)
}

var (
	userCommand     = lazy.Regexp(`^Exec(Condition|StartPre|StartPost|Reload|Stop|StopPost)$`)
	userDirectories = map[string]string{"StateDirectory": "%S", "CacheDirectory": "%C", "LogsDirectory": "%L", "ConfigurationDirectory": "%E", "RuntimeDirectory": "%t"}
)

// forUser replaces the specifiers, and lets the commands of [Service] run as the user. A command that
// calls Podman stays root, because the user's Podman does not have the containers.
func (p Part) forUser(options []Option, a Account, uid, gid string) (result []Option) {
	directories := strings.NewReplacer(append(p.directories(), "%%", "%%", "$$", "$$")...)
	ids := strings.NewReplacer("%%", "%%", "$$", "$$", "%U", uid, "%G", gid, "%u", a.Name, "${USER}", a.Name, "%g", a.Group)
	var first []Option
	for _, o := range options {
		switch base := userDirectories[o.Name]; {
		case o.Section != "Service" || o.Text() == "":
		case base != "":
			if base == "%t" {
				first = append(first, Option{"Service", "ExecStartPre", fmt.Sprintf("install -d -m 700 -o %s -g %s /run/user/%[1]s", uid, gid)})
			}
			create := Option{"Service", "ExecStartPre", "mkdir -p " + MapWords(o, func(dir string) string { return base + "/" + dir }).Value}
			first = append(first, p.forUser([]Option{create}, a, uid, gid)...)
			continue
		case o.Name == "WorkingDirectory" && o.Text() == "~":
			o.Value = p.Home
		case userCommand().MatchString(o.Name) && !strings.Contains(o.Value, "podman"):
			command := strings.TrimLeft(o.Value, "-:+!")
			o.Value = strings.TrimSuffix(o.Value, command) + "setpriv --reuid=%U --regid=%G --init-groups env HOME=%h USER=%u " + command
		}
		o.Value = ids.Replace(directories.Replace(o.Value))
		result = append(result, o)
	}
	return append(first, result...)
}

// span maps IDs of a container to outer ones.
type span struct{ inner, outer, count int }

func format(spans []span, prefix, separator string) string {
	var texts []string
	for _, s := range spans {
		texts = append(texts, fmt.Sprintf("%s%d:%d:%d", prefix, s.inner, s.outer, s.count))
	}
	return strings.Join(texts, separator)
}

func total(ranges []Range) (n int) {
	for _, r := range ranges {
		n += r.Count
	}
	return n
}

var mapping = lazy.Regexp(`^([+ug]*)(\d{1,9}):(@?)(\d{1,9})(?::(\d{1,9}))?$`)

// idMap returns the map from a container to the host for one kind of IDs, "u" or "g". Without root, the
// outer ID of a mapping is a position in the ranges of the user. The mappings of the other kind count if
// they have the flag of this kind, or if this kind has none.
func idMap(own, other []string, kind string, ranges []Range) ([]span, error) {
	var spans []span
	fills := false
	for i, text := range slices.Concat(own, other) {
		m := mapping().FindStringSubmatch(text)
		if m == nil {
			return nil, fmt.Errorf("%q is no mapping of IDs such as 0:1:1000", text)
		}
		if !strings.Contains(m[1], kind) && (strings.ContainsAny(m[1], "ug") || i >= len(own) && len(own) > 0) {
			continue
		}
		number := func(digits string) int { n, _ := strconv.Atoi(digits); return n } // the pattern allows only numbers
		s := span{number(m[2]), number(m[4]), number(cmp.Or(m[5], "1"))}
		if m[3] == "@" {
			s.outer = position(s.outer, ranges)
		}
		if s.count == 0 || s.outer+s.count > total(ranges) {
			return nil, errors.New("the mapping " + text + " needs IDs that the owner does not have")
		}
		spans, fills = append(spans, s), fills || strings.Contains(m[1], "+")
	}
	if fills || spans == nil {
		spans = fill(spans, total(ranges))
	}
	return onHost(spans, ranges), nil
}

// position returns the position of a host ID in the ranges, or their total.
func position(id int, ranges []Range) (n int) {
	for _, r := range ranges {
		if id >= r.First && id < r.First+r.Count {
			return n + id - r.First
		}
		n += r.Count
	}
	return n
}

// fill gives the unused outer IDs below size to the unused inner ones, both in ascending order.
func fill(spans []span, size int) []span {
	for inner, outer := 0, 0; outer < size; {
		next := span{inner, outer, size - outer}
		for _, s := range spans {
			switch {
			case inner >= s.inner && inner < s.inner+s.count:
				inner = s.inner + s.count
			case outer >= s.outer && outer < s.outer+s.count:
				outer = s.outer + s.count
			}
			for _, gap := range []int{s.inner - inner, s.outer - outer} {
				if gap > 0 {
					next.count = min(next.count, gap)
				}
			}
		}
		if next.inner == inner && next.outer == outer {
			spans = append(spans, next)
		}
	}
	return spans
}

// onHost replaces positions in the ranges with IDs of the host.
func onHost(spans []span, ranges []Range) (result []span) {
	for _, s := range spans {
		begin := 0
		for _, r := range ranges {
			if from, to := max(s.outer, begin), min(s.outer+s.count, begin+r.Count); from < to {
				result = append(result, span{s.inner + from - s.outer, r.First + from - begin, to - from})
			}
			begin += r.Count
		}
	}
	slices.SortFunc(result, func(a, b span) int { return a.inner - b.inner })
	return result
}
