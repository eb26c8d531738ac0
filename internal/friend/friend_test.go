package friend_test

import (
	"reflect"
	"testing"

	"github.com/strakeproject/strake/internal/friend"
)

type Counter struct {
	door
	n int
}

type door = friend.Door[plumbing]

type plumbing struct{ *Counter }

func (c plumbing) Add() { c.n++ }

func newCounter() *Counter {
	c := &Counter{}
	c.door = friend.NewDoor(plumbing{c})
	return c
}

func TestOnlyAFriendReachesThePlumbing(t *testing.T) {
	c := newCounter()
	friend.Of(c).Add()
	if c.n != 1 {
		t.Errorf("got the count %d, want 1", c.n)
	}
	if got := reflect.TypeOf(c).NumMethod(); got != 0 {
		t.Errorf("the public type has %d methods, want none", got)
	}
	if got := testing.AllocsPerRun(100, func() { friend.Of(c).Add() }); got != 0 {
		t.Errorf("got %v allocations, want none", got)
	}
}

func TestFindLooksThroughAWrapper(t *testing.T) {
	type adder interface{ Add() }
	c := newCounter()
	found, ok := friend.Find[adder](struct{ *Counter }{c})
	if !ok {
		t.Fatal("a wrapper hides the plumbing")
	}
	found.Add()
	if c.n != 1 {
		t.Errorf("got the count %d, want 1", c.n)
	}
	if _, ok := friend.Find[error](c); ok {
		t.Error("found plumbing of another type")
	}
	if _, ok := friend.Find[adder]("text"); ok {
		t.Error("found plumbing in a value without a door")
	}
}
