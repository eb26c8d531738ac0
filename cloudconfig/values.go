package cloudconfig

import (
	"encoding/base64"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"

	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
)

// Each of the following functions returns a target, which stores a value in a variable. A text
// field accepts any scalar and stores its literal text, so that "permissions: 0644" needs no
// quotes.

// text returns a target for a string.
func text(to *string) target {
	return target{typeName: "string", decode: func(d *decoder, at location) bool {
		s, ok := d.scalar(at)
		if !ok {
			return false
		}
		*to = s.text
		return !s.null
	}, encode: func() *yaml.Node {
		if *to == "" {
			return nil
		}
		return textNode(*to)
	}}
}

// flag returns a target for a boolean.
func flag(to *bool) target {
	return target{typeName: "bool", decode: func(d *decoder, at location) bool {
		s, ok := d.scalar(at)
		if !ok || s.boolean == nil && !s.null {
			return false
		}
		*to = s.boolean != nil && *s.boolean
		return !s.null
	}, encode: func() *yaml.Node {
		if !*to {
			return nil
		}
		return plainNode("true")
	}}
}

// flagText returns a target that stores "true" for true and "" for false.
func flagText(to *string) target {
	return target{typeName: "bool", decode: func(d *decoder, at location) bool {
		var b bool
		ok := flag(&b).decode(d, at)
		*to = ""
		if b {
			*to = "true"
		}
		return ok
	}, encode: func() *yaml.Node { return plainNode(*to) }}
}

// integerText returns a target that stores an integer as decimal text, and "" for 0. For a number
// like 1.5, it stores the integer part and reports a wrong type.
func integerText(to *string) target {
	return target{typeName: "int", decode: func(d *decoder, at location) bool {
		s, ok := d.scalar(at)
		switch {
		case !ok:
			return false
		case s.null:
			*to = ""
			return false
		case s.integer != nil:
			*to = decimal(float64(*s.integer), strconv.FormatInt(*s.integer, 10))
			return true
		case s.float != nil && math.Abs(*s.float) < math.MaxInt64:
			cut := int64(*s.float)
			*to = decimal(float64(cut), strconv.FormatInt(cut, 10))
		}
		return false
	}, encode: func() *yaml.Node { return plainNode(*to) }}
}

// floatText returns a target that stores a number as decimal text without an exponent, and "" for
// 0.
func floatText(to *string) target {
	return target{typeName: "float64", decode: func(d *decoder, at location) bool {
		s, ok := d.scalar(at)
		switch {
		case !ok:
			return false
		case s.null:
			*to = ""
			return false
		case s.float != nil:
			*to = decimal(*s.float, strconv.FormatFloat(*s.float, 'f', -1, 64))
			return true
		}
		return false
	}, encode: func() *yaml.Node { return plainNode(*to) }}
}

// decimal returns the text, or "" if the number is 0.
func decimal(number float64, text string) string {
	if number == 0 {
		return ""
	}
	return text
}

// texts returns a target for a list of strings. It skips items of another type. A single string
// counts as a list with one item.
func texts(to *[]string) target { return checkedTexts(to, func(*decoder, location, string) {}) }

// checkedTexts is texts, and calls check for each text.
func checkedTexts(to *[]string, check func(d *decoder, at location, text string)) target {
	return target{typeName: "[]string", decode: func(d *decoder, at location) bool {
		if s, ok := d.scalar(at); ok && !s.null {
			*to = append(*to, s.text)
			check(d, at, s.text)
			return true
		}
		return d.items(at, func() { *to = nil }, func(item location) bool {
			var s string
			ok := text(&s).decode(d, item)
			if ok {
				*to = append(*to, s)
				check(d, item, s)
			}
			return ok
		}, "string")
	}, encode: func() *yaml.Node { return listNode(*to, textNode) }}
}

// structs returns a target for a list of structs, such as users. It skips items that are not
// mappings or have an invalid name. If byDefault is given, the item "default" decodes to it.
func structs[T any](to *[]T, fieldsOf func(*T) []field, byDefault ...T) target {
	var v T
	fields := fieldsOf(&v) // v is reused for each item
	return target{typeName: "[]struct", decode: func(d *decoder, at location) bool {
		return d.items(at, func() { *to = nil }, func(item location) bool {
			if item.value.Kind == yaml.ScalarNode && item.value.Value == "default" && len(byDefault) > 0 {
				*to = append(*to, byDefault...)
				return true
			}
			if item.value.Kind != yaml.MappingNode {
				return false
			}
			v = *new(T)
			before := len(d.rejected)
			d.mapping(item.value, item.path, fields)
			if !slices.ContainsFunc(d.rejected[before:], func(e *Error) bool { return e.Key == item.path+".name" }) {
				*to = append(*to, v)
			}
			return true
		}, "struct")
	}, encode: func() *yaml.Node {
		return listNode(*to, func(item T) *yaml.Node {
			if len(byDefault) > 0 && reflect.DeepEqual(item, byDefault[0]) {
				return textNode("default")
			}
			v = item
			return mappingNode(fields)
		})
	}}
}

// section returns a target for a mapping with the given fields.
func section(fields []field) target {
	return target{typeName: "struct", decode: func(d *decoder, at location) bool {
		if at.value.Kind != yaml.MappingNode {
			return false
		}
		d.mapping(at.value, at.path, fields)
		return true
	}, encode: func() *yaml.Node {
		if n := mappingNode(fields); len(n.Content) > 0 {
			return n
		}
		return nil
	}}
}

// items calls decode() for each item of a YAML list, or empty() if the value is null. It returns
// false if the value is not a list.
func (d *decoder) items(at location, empty func(), decode func(location) bool, typeName string) bool {
	if at.value.Kind != yaml.SequenceNode {
		if s, ok := d.scalar(at); ok && s.null {
			empty()
		}
		return false
	}
	for i, n := range at.value.Content {
		if !d.visit(n) {
			return true
		}
		number := "[" + strconv.Itoa(i) + "]"
		item := location{
			name: at.name + number,
			path: at.path + number,
			line: n.Line, column: n.Column,
			value: follow(n),
		}
		if !decode(item) {
			d.addEntry(ruleStructure, SeverityWarning, item, "incorrect type for %q (want %s)", item.name, typeName)
		}
	}
	return true
}

// scalar returns the scalar at a location, or false if the value is not a scalar. It rejects
// invalid base64 in a !!binary value.
func (d *decoder) scalar(at location) (scalar, bool) {
	if at.value.Kind != yaml.ScalarNode {
		return scalar{}, false
	}
	s, err := readScalar(at.value)
	if err != nil {
		d.reject(ruleValues, at, "!!binary value contains invalid base64 data")
		return scalar{}, true
	}
	return s, true
}

// scalar is a YAML scalar in every type that YAML 1.1 allows for it. For example, 0644 is the text
// "0644", the integer 420 and the float 420.0.
type scalar struct {
	text    string
	null    bool
	boolean *bool
	integer *int64
	float   *float64 // also set for integers
}

// readScalar reads a scalar node. It returns an error only for !!binary with invalid base64. It
// ignores all tags except !!binary and !!str.
func readScalar(n *yaml.Node) (scalar, error) {
	s := scalar{text: n.Value}
	switch n.ShortTag() {
	case "!!binary":
		raw, err := base64.StdEncoding.DecodeString(userdata.StripBlanks(n.Value))
		s.text = string(raw)
		return s, err
	case "!!str":
		if n.Style&yaml.TaggedStyle != 0 {
			return s, nil
		}
	}
	const quoted = yaml.SingleQuotedStyle | yaml.DoubleQuotedStyle | yaml.LiteralStyle | yaml.FoldedStyle
	if n.Style&quoted != 0 {
		return s, nil
	}
	switch s.text {
	case "", "~", "null", "Null", "NULL":
		s.null, s.text = true, ""
	case "y", "Y", "yes", "Yes", "YES", "true", "True", "TRUE", "on", "On", "ON":
		s.boolean = new(true)
	case "n", "N", "no", "No", "NO", "false", "False", "FALSE", "off", "Off", "OFF":
		s.boolean = new(false)
	default:
		s.integer, s.float = readNumber(s.text)
	}
	return s, nil
}

// readNumber parses a YAML 1.1 number: 0755 is octal, 0x1f hexadecimal, 0b11 binary, and digits
// can be separated by underscores. An integer that does not fit into int64 becomes a float.
// Infinity and NaN are not numbers, because no option accepts them.
func readNumber(text string) (integer *int64, float *float64) {
	if !strings.ContainsRune("+-.0123456789", rune(text[0])) || strings.ContainsAny(text, "iInNpP") {
		return nil, nil
	}
	plain := strings.ReplaceAll(text, "_", "")
	if i, err := strconv.ParseInt(plain, 0, 64); err == nil {
		return &i, new(float64(i))
	}
	if f, err := strconv.ParseFloat(plain, 64); err == nil {
		return nil, &f
	}
	return nil, nil
}

// mappingNode returns a mapping of all fields that are not zero.
func mappingNode(fields []field) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode}
	for _, f := range fields {
		if f.alias || f.to.encode == nil {
			continue
		}
		if value := f.to.encode(); value != nil {
			n.Content = append(n.Content, plainNode(f.key), value)
		}
	}
	return n
}

func listNode[T any](items []T, encode func(T) *yaml.Node) *yaml.Node {
	if len(items) == 0 {
		return nil
	}
	n := &yaml.Node{Kind: yaml.SequenceNode}
	for _, item := range items {
		n.Content = append(n.Content, encode(item))
	}
	return n
}

// plainNode returns a scalar without quotes, or nil for an empty text.
func plainNode(text string) *yaml.Node {
	if text == "" {
		return nil
	}
	return &yaml.Node{Kind: yaml.ScalarNode, Value: text}
}

// textNode returns a scalar that YAML 1.1 and YAML 1.2 read as text. It quotes texts such as
// "off" and "0644". A text with several lines becomes a literal block.
func textNode(text string) *yaml.Node {
	n := &yaml.Node{Kind: yaml.ScalarNode, Value: text}
	if !utf8.ValidString(text) {
		n.Tag, n.Value = "!!binary", base64.StdEncoding.EncodeToString([]byte(text))
		return n
	}
	s, _ := readScalar(n)
	switch {
	case strings.Contains(text, "\n") && fitsBlock(text):
		n.Style = yaml.LiteralStyle
	case n.ShortTag() != "!!str" || s.null || s.boolean != nil || s.float != nil || strings.Contains(text, "\n"),
		strings.Trim(text, "0123456789:") == "": // YAML 1.1 reads 22:00 as the number 1320
		n.Style = yaml.DoubleQuotedStyle
	}
	return n
}

// fitsBlock reports whether a literal block can contain the text. A literal block has no
// escapes.
func fitsBlock(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool {
		return r < ' ' && r != '\n' && r != '\t' || r >= 0x7f && r < 0xa0 || r == '\u2028' || r == '\u2029' || r == '\ufeff' || r >= 0xfffe && r <= 0xffff
	})
}

// wrapBase64 encodes content in lines of 76 characters, as base64(1) does.
func wrapBase64(content string) string {
	const width = 76
	text := base64.StdEncoding.EncodeToString([]byte(content))
	if len(text) <= width {
		return text
	}
	var b strings.Builder
	for line := range slices.Chunk([]byte(text), width) {
		b.Write(append(line, '\n'))
	}
	return b.String()
}
