package member_test

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/strakeproject/strake/kv/member"
)

func TestNoEmptyMemberStartsBesideOtherData(t *testing.T) {
	for file, want := range map[string]string{"member/snap/db": "the data of etcd", ".restore-1/a": "has not finished"} {
		dir := t.TempDir()
		if err := os.CopyFS(dir, fstest.MapFS{file: {}}); err != nil {
			t.Fatal(err)
		}
		if _, err := member.Open(t.Context(), member.Config{DataDir: dir}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("with %s: got %v, want an error with %q", file, err, want)
		}
	}
}
