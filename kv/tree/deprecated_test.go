package tree_test

import (
	"errors"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/tree"
	"github.com/strakeproject/strake/raftstore"
)

func TestWriterDoAppliesADecodedCommand(t *testing.T) {
	c, err := tree.DecodeCommand((&tree.Command{Op: tree.OpSet, Key: "/a", Value: "1"}).Encode())
	if err != nil {
		t.Fatal(err)
	}
	if ev, err := newLocal(t).Do(t.Context(), c); err != nil || ev.Node.Key != "/a" || ev.Node.Value != "1" {
		t.Errorf("got %+v, %v, want /a=1", ev, err)
	}
}

func TestDecodeResultReturnsTheEventOrTheRefusal(t *testing.T) {
	tr, _ := open(t, tree.Config{}, t.TempDir())
	defer tr.Close()
	c := tree.Command{Op: tree.OpCreate, Key: "/a", Value: "1"}
	results := apply(t, tr, batch{
		cmds: []raftstore.Command{{Index: 1, Data: c.Encode()}, {Index: 1, Seq: 1, Data: c.Encode()}},
		pos:  raftstore.Position{Index: 1, Term: 1},
	})
	if r, err := c.DecodeResult(results[0]); err != nil || r.Err != nil || r.Event.Node.Value != "1" {
		t.Errorf("first create: got %+v, %v, want the value 1", r, err)
	}
	if r, err := c.DecodeResult(results[1]); err != nil || r.Err == nil || !errors.Is(r.Err, kv.ErrKeyExists) {
		t.Errorf("second create: got %+v, %v, want ErrKeyExists", r, err)
	}
}
