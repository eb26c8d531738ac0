package configdrive_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/strakeproject/strake/cloudconfig/configdrive"
)

func TestWriteDirNeverWritesAnImage(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "drive.iso")
	err := configdrive.Files{"a/b": []byte("text")}.WriteDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "a", "b")); string(got) != "text" {
		t.Errorf("got %q, %v, want text", got, err)
	}
}
