//go:build linux

package kernel

import (
	"errors"
	"slices"

	"github.com/google/nftables"
)

// Ruleset is the wanted content of one table of nftables. Without chains, the table must not exist.
type Ruleset struct {
	Table  *nftables.Table
	Chains []Chain
	// Sets are not compared, so the comment of a rule must have a checksum of their elements. Rules find a set by its name.
	Sets []Set
	// ChecksumIn names a chain whose comments have a checksum of all content. Default: all chains are compared.
	ChecksumIn string
}

// Chain is a chain with its rules. Its Table is ignored.
type Chain struct {
	nftables.Chain
	Rules []*nftables.Rule
}

// Set is a named set with its keys.
type Set struct {
	Name    string
	KeyType nftables.SetDatatype
	Keys    [][]byte
}

// Queue adds to a transaction what replaces the table, unless the table is equal. It reports whether it has added anything.
// The chains stay, so each packet sees either the old or the new rules.
func (r Ruleset) Queue(conn *nftables.Conn) (differs bool, err error) {
	if r.isInPlace(conn) {
		return false, nil
	}
	conn.AddTable(r.Table)
	if r.Chains == nil {
		conn.DelTable(r.Table)
		return true, nil
	}
	conn.FlushTable(r.Table)
	oldSets, _ := conn.GetSets(r.Table) // a new table has none
	for _, old := range oldSets {
		if !old.Anonymous && !slices.ContainsFunc(r.Sets, func(s Set) bool { return s.Name == old.Name }) {
			conn.DelSet(old)
		}
	}
	for _, s := range r.Sets {
		err = errors.Join(err, s.queue(conn, r.Table))
	}
	for _, c := range r.Chains {
		c.Table = r.Table
		AddRules(conn, conn.AddChain(&c.Chain), c.Rules)
	}
	return true, err
}

// Write is Queue with a transaction of its own.
func (r Ruleset) Write(conn *nftables.Conn) error {
	_, err := r.Queue(conn)
	return errors.Join(err, conn.Flush())
}

// isInPlace is false for a table whose rules cannot be read.
func (r Ruleset) isInPlace(conn *nftables.Conn) bool {
	if r.Chains == nil {
		_, err := conn.ListTableOfFamily(r.Table.Name, r.Table.Family)
		return err != nil // the host lacks the table, or its family
	}
	return !slices.ContainsFunc(r.Chains, func(c Chain) bool {
		if r.ChecksumIn != "" && r.ChecksumIn != c.Name {
			return false
		}
		actual, err := conn.GetRules(r.Table, &c.Chain)
		return err != nil || !SameRules(actual, c.Rules)
	})
}

func (s Set) queue(conn *nftables.Conn, table *nftables.Table) error {
	set := &nftables.Set{Table: table, Name: s.Name, KeyType: s.KeyType}
	if err := conn.AddSet(set, nil); err != nil {
		return err
	}
	conn.FlushSet(set)
	var elements []nftables.SetElement
	for _, key := range s.Keys {
		elements = append(elements, nftables.SetElement{Key: key})
	}
	return conn.SetAddElements(set, elements)
}
