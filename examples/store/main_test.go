package main

import (
	"os"
	"testing"

	"github.com/strakeproject/strake/internal/testing/certtest"
)

func TestAMemberIsAddedAndAnotherOneRemoved(t *testing.T) {
	ca := certtest.New(t)
	cert, key := ca.Issue(t, "member", "127.0.0.1")
	os.Args = []string{"store", ca.File(), cert, key}
	printed, err := os.Create(t.TempDir() + "/output")
	if err != nil {
		t.Fatal(err)
	}
	defer func(stdout *os.File) { os.Stdout = stdout }(os.Stdout)
	os.Stdout = printed
	main()
	const want = "d has joined; members: 4\na was removed: true\nd reads red; members: 3\n"
	if got, err := os.ReadFile(printed.Name()); string(got) != want {
		t.Errorf("got %q and the error %v, want %q", got, err, want)
	}
}
