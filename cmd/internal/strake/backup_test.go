package strake

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTheFileWithTheVariablesOfARepository(t *testing.T) {
	for text, want := range map[string]string{
		"\ufeffexport KEY='a b' # mine\r\n\r\nSECRET=x#$y=\r\n": `["KEY=a b" "SECRET=x#$y="] <nil>`,
		"A=1\nhunter2\n":                     "s3.env: line 2: want NAME=VALUE",
		"[default]\naws_access_key_id = 1\n": "s3.env: line 2: want NAME=VALUE, outside of any section",
		"RESTIC_PASSWORD=hunter2\n":          "s3.env: line 1: remove RESTIC_PASSWORD",
		"A\x00=\x001\x00":                    "s3.env: the file is UTF-16",
	} {
		path := filepath.Join(t.TempDir(), "s3.env")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		r, err := envFlag{path}.repository("there")
		if got := fmt.Sprintf("%q %v", r.Env, err); !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}
