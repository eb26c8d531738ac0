package main

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// A rule is an intended difference. If two responses differ in this way, the function change
// makes them equal.
type rule struct {
	name    string
	reason  string
	applies func(step) bool
	change  func(q step, etcd, strake *answer) (changed bool)
	used    bool
}

func keepOpen(_ step, etcd, strake *answer) bool {
	changed := strake.close && !etcd.close
	strake.close = etcd.close
	return changed
}

func rules() []*rule {
	return []*rule{
		{
			name:    "length",
			reason:  "etcd sends no Content-Length with a long body, Strake does",
			applies: func(step) bool { return true },
			change: func(q step, a, b *answer) bool {
				length, err := strconv.Atoi(b.header.Get("Content-Length"))
				right := length == len(b.body) || q.method == http.MethodHead
				if a.header.Get("Content-Length") != "" || err != nil || length < 2048 || !right {
					return false
				}
				b.header.Del("Content-Length")
				return true
			},
		},
		{
			name:    "removals once",
			reason:  "etcd reports the removal of a watched key twice in a stream",
			applies: func(q step) bool { return q.waits() && q.streams() },
			change: func(_ step, a, _ *answer) bool {
				once := removalTwice(a.body)
				changed := once != a.body
				a.body = once
				return changed
			},
		},
		{
			name:    "history streams on",
			reason:  "in etcd, a stream that begins in the past ends after the first old event",
			applies: func(q step) bool { return q.waits() && q.streams() && q.past },
			change: func(_ step, a, b *answer) bool {
				first, rest, _ := strings.Cut(a.body, "\n")
				same, _, _ := strings.Cut(b.body, "\n")
				if !strings.HasPrefix(first, `{"action"`) || strings.Count(rest, "\n") != 1 ||
					expiration.ReplaceAllString(first, "") != expiration.ReplaceAllString(same, "") {
					return false
				}
				b.body = a.body
				return true
			},
		},
		{
			name:    "too much closes",
			reason:  "Strake closes the connection after it has rejected a body as too large",
			applies: func(q step) bool { return len(q.body) > 10<<20 },
			change:  keepOpen,
		},
		{
			name:    "CONNECT closes",
			reason:  "Strake closes the connection after a CONNECT, because the next bytes may be meant for a tunnel",
			applies: func(q step) bool { return q.method == http.MethodConnect },
			change:  keepOpen,
		},
		{
			name:    "version",
			reason:  "each server reports its own version",
			applies: func(q step) bool { return q.method == http.MethodGet && q.target == "/version" },
			change: func(_ step, a, b *answer) bool {
				a.body = strings.Replace(a.body, `"etcdserver":"3.4.23","etcdcluster":"3.4.0"`, `VERSIONS`, 1)
				b.body = strings.Replace(b.body, `"etcdserver":"3.4.0","etcdcluster":"2.3.0"`, `VERSIONS`, 1) // until the level rises
				b.body = strings.Replace(b.body, `"etcdserver":"3.7.0","etcdcluster":"3.7.0","storage":"3.7.0"`, `VERSIONS`, 1)
				a.header.Del("Content-Length")
				b.header.Del("Content-Length")
				return true
			},
		},
	}
}

// removalTwice removes the second of two equal, consecutive lines that report a removal.
func removalTwice(body string) string {
	lines := strings.SplitAfter(body, "\n")
	return strings.Join(slices.CompactFunc(lines, func(x, y string) bool {
		return x == y && (strings.Contains(x, `"action":"delete"`) || strings.Contains(x, `"action":"compareAndDelete"`) ||
			strings.Contains(x, `"action":"expire"`))
	}), "")
}
