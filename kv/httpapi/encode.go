package httpapi

import (
	"encoding/base64"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/strakeproject/strake/kv"
)

// fields is a set of the optional fields of a node.
type fields uint8

const (
	withValue fields = 1 << iota
	// withBase64 adds the bytes of a key or value that JSON cannot carry. etcd has no such field, so a client must ask for it.
	withBase64
)

// appendEvent appends an event as one line of JSON, in etcd's field order.
//
// "ttl" is computed as of ev.Time, if that is set. Only a get can show a negative "ttl", for a
// node that has expired but is not removed yet.
func appendEvent(b []byte, ev *kv.Event, now time.Time, extra fields) []byte {
	if !ev.Time.IsZero() {
		now = ev.Time
	}
	at := func(n *kv.Node) time.Time {
		if ev.Action != kv.ActionGet && n.Expiration.Before(now) {
			return n.Expiration
		}
		return now
	}
	b = append(b, `{"action":"`...)
	b = append(b, ev.Action...)
	b = append(b, `","node":`...)
	with := extra | withValue
	if removal(ev.Action) {
		with = extra
	}
	b = appendNode(b, &ev.Node, at(&ev.Node), with)
	if ev.PrevNode != nil {
		b = append(b, `,"prevNode":`...)
		b = appendNode(b, ev.PrevNode, at(ev.PrevNode), extra|withValue)
	}
	return append(b, "}\n"...)
}

// removal reports whether the action removes the node.
func removal(a kv.Action) bool {
	return a == kv.ActionDelete || a == kv.ActionCompareAndDelete || a == kv.ActionExpire
}

// appendNode appends the JSON of a node. The JSON of the root has no key and no indexes.
func appendNode(b []byte, n *kv.Node, now time.Time, with fields) []byte {
	b = appendNodeHead(b, n, now, with)
	if len(n.Nodes) > 0 {
		b = append(b, `"nodes":[`...)
		for i := range n.Nodes {
			b = appendNode(b, &n.Nodes[i], now, with)
			b = append(b, ',')
		}
		b = append(b[:len(b)-1], `],`...)
	}
	return appendNodeTail(b, n)
}

// appendNodeHead appends the fields before the children.
func appendNodeHead(b []byte, n *kv.Node, now time.Time, with fields) []byte {
	b = append(b, '{')
	if n.Key != "/" {
		b = append(b, `"key":`...)
		b = appendString(b, n.Key)
		b = with.appendBase64(append(b, ','), "keyBase64", n.Key)
	}
	if n.Dir {
		b = append(b, `"dir":true,`...)
	} else if with&withValue != 0 {
		b = append(b, `"value":`...)
		b = appendString(b, n.Value)
		b = with.appendBase64(append(b, ','), "valueBase64", n.Value)
	}
	if !n.Expiration.IsZero() {
		b = append(b, `"expiration":"`...)
		b = n.Expiration.UTC().AppendFormat(b, time.RFC3339Nano)
		b = append(b, `",`...)
		if left := ttlLeft(n.Expiration, now); left != 0 {
			b = append(b, `"ttl":`...)
			b = strconv.AppendInt(b, left, 10)
			b = append(b, ',')
		}
	}
	return b
}

func (with fields) appendBase64(b []byte, field, text string) []byte {
	if with&withBase64 == 0 || utf8.ValidString(text) {
		return b
	}
	return fmt.Appendf(b, `"%s":"%s",`, field, base64.StdEncoding.EncodeToString([]byte(text)))
}

// appendNodeTail appends the fields after the children.
func appendNodeTail(b []byte, n *kv.Node) []byte {
	if n.ModifiedIndex != 0 {
		b = append(b, `"modifiedIndex":`...)
		b = strconv.AppendUint(b, n.ModifiedIndex, 10)
		b = append(b, ',')
	}
	if n.CreatedIndex != 0 {
		b = append(b, `"createdIndex":`...)
		b = strconv.AppendUint(b, n.CreatedIndex, 10)
		b = append(b, ',')
	}
	if last := len(b) - 1; b[last] == ',' {
		b = b[:last]
	}
	return append(b, '}')
}

// ttlLeft returns the remaining TTL in seconds, rounded up; it is negative from one second
// after the expiration. It subtracts 1 ns first, because ttl=0 is stored as 1 ns and must be
// reported as 0.
func ttlLeft(expiration, now time.Time) int64 {
	left := expiration.Sub(now) - 1
	if left > 0 {
		left += time.Second - 1
	}
	return int64(left / time.Second)
}

// appendError appends the JSON of an error and a newline.
func appendError(b []byte, e *kv.Error) []byte {
	b = append(b, `{"errorCode":`...)
	b = strconv.AppendInt(b, int64(e.Code), 10)
	b = append(b, `,"message":`...)
	b = appendString(b, e.Code.Message())
	if e.Cause != "" {
		b = append(b, `,"cause":`...)
		b = appendString(b, e.Cause)
	}
	b = append(b, `,"index":`...)
	b = strconv.AppendUint(b, e.Index, 10)
	return append(b, "}\n"...)
}

const hexDigits = "0123456789abcdef"

// appendString appends a JSON string in the same form as encoding/json. It escapes the
// special characters of HTML, U+2028 and U+2029, and replaces each invalid byte by U+FFFD.
func appendString(b []byte, s string) []byte {
	b = append(b, '"')
	start := 0 // s[:start] is already appended
	for i := 0; i < len(s); {
		c := s[i]
		if plain[c] {
			i++
			continue
		}
		if c < utf8.RuneSelf {
			b = append(b, s[start:i]...)
			b = appendEscaped(b, c)
			i++
			start = i
			continue
		}
		r, size := utf8.DecodeRuneInString(s[i:])
		switch {
		case r == utf8.RuneError && size == 1:
			b = append(append(b, s[start:i]...), `\ufffd`...)
			start = i + size
		case r == '\u2028' || r == '\u2029':
			b = append(append(b, s[start:i]...), `\u202`...)
			b = append(b, hexDigits[r&0xf])
			start = i + size
		}
		i += size
	}
	return append(append(b, s[start:]...), '"')
}

// plain[c] is true if the byte c needs no escape.
var plain = func() (t [256]bool) {
	for c := byte(' '); c < utf8.RuneSelf; c++ {
		t[c] = c != '"' && c != '\\' && c != '<' && c != '>' && c != '&'
	}
	return t
}()

func appendEscaped(b []byte, c byte) []byte {
	switch c {
	case '"', '\\':
		return append(b, '\\', c)
	case '\n':
		return append(b, `\n`...)
	case '\r':
		return append(b, `\r`...)
	case '\t':
		return append(b, `\t`...)
	}
	return append(b, '\\', 'u', '0', '0', hexDigits[c>>4], hexDigits[c&0xf])
}
