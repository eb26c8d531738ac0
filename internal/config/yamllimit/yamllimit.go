// Package yamllimit refuses YAML that would take a reader much time or memory.
package yamllimit

import (
	"bytes"
	"errors"
	"fmt"

	"go.yaml.in/yaml/v4"
	"go.yaml.in/yaml/v4/plugin/loaderlimits"
)

// The limits are far beyond files that people write. Each alias counts as a copy of its anchor.
const (
	maxDepth  = 100
	maxValues = 100_000
	maxBytes  = 32 << 20
	maxKeys   = 5000 // of one mapping; the reader compares each with all others
	// maxMarks limits the characters that can begin a value. The parser builds all values before they can be counted.
	maxMarks = 4 * maxValues
)

var errDepth = fmt.Errorf("the YAML is nested more than %d levels deep", maxDepth)

// Error is the place at which a text passes a limit.
type Error struct {
	Line   int
	Reason string
}

// Error returns "line 3: REASON".
func (e *Error) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Reason) }

// Check returns an [*Error] if a text is nested too deeply, or has too many values. It leaves all other mistakes to
// the reader of the text.
func Check(text []byte) error { return counter{followsAliases: true}.check(text) }

// CheckWithoutAliases is like Check, for a reader that has its own limit for aliases.
func CheckWithoutAliases(text []byte) error { return counter{}.check(text) }

// counter has the size of the documents so far.
type counter struct {
	followsAliases bool
	values, bytes  int
}

func (c counter) check(text []byte) error {
	if line := lineOfTooManyMarks(text); line > 0 {
		return &Error{line, fmt.Sprintf("the YAML has more than %d values", maxValues)}
	}
	isTooDeep := false
	limit := loaderlimits.DepthFunc(func(depth int, _ *yaml.DepthContext) error {
		if isTooDeep = depth > maxDepth; isTooDeep {
			return errDepth
		}
		return nil
	})
	loader, err := yaml.NewLoader(bytes.NewReader(text), yaml.WithV3Defaults(), yaml.WithPlugin(loaderlimits.New(limit)))
	if err != nil {
		return err
	}
	for {
		var document yaml.Node
		err := loader.Load(&document)
		if at, ok := errors.AsType[*yaml.LoadError](err); ok && isTooDeep {
			return &Error{at.Mark.Line, errDepth.Error()}
		}
		if err != nil {
			return nil //nolint:nilerr // the end of the text, or a mistake that its reader explains
		}
		if err := c.add(&document, 0, 0); err != nil {
			return err
		}
	}
}

func lineOfTooManyMarks(text []byte) int {
	line, marks := 1, 0
	for i, c := range text {
		isBeforeSpace := i+1 == len(text) || text[i+1] <= ' '
		switch c {
		case '\n':
			line++
		case ',', '[', '{':
			marks++
		case '-', ':', '?':
			if isBeforeSpace {
				marks++
			}
		}
		if marks > maxMarks {
			return line
		}
	}
	return 0
}

// add counts a node with all below it. aliasLine is the line of the outermost alias that leads to it, or 0.
func (c *counter) add(n *yaml.Node, depth, aliasLine int) error {
	c.values++
	c.bytes += len(n.Value)
	line, cause := n.Line, ""
	if aliasLine > 0 {
		line, cause = aliasLine, " with its aliases"
	}
	switch {
	case depth > maxDepth:
		return &Error{line, errDepth.Error() + cause}
	case c.values > maxValues:
		return &Error{line, fmt.Sprintf("the YAML has more than %d values%s", maxValues, cause)}
	case n.Kind == yaml.MappingNode && len(n.Content) > 2*maxKeys:
		return &Error{line, fmt.Sprintf("a mapping of the YAML has more than %d keys", maxKeys)}
	case c.bytes > maxBytes:
		return &Error{line, fmt.Sprintf("the YAML has more than %d bytes%s", maxBytes, cause)}
	case n.Alias != nil && c.followsAliases:
		return c.add(n.Alias, depth+1, line)
	}
	for _, child := range n.Content {
		if err := c.add(child, depth+1, aliasLine); err != nil {
			return err
		}
	}
	return nil
}
