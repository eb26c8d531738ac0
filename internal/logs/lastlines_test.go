package logs_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/logs"
)

func TestTheLastErrorOfPodmanIsAmongTheLines(t *testing.T) {
	const ten = "0,1,2,3,4,5,6,7,8,9"
	for journal, want := range map[string]string{
		"a,b":                             "a,b",
		"a\n,\n,b\n":                      "a,,b",
		"a," + ten:                        ten,
		"Error: old,Error: x,a," + ten:    "Error: x," + ten,
		"Error: old," + ten + ",Error: x": ten[2:] + ",Error: x",
	} {
		got, err := logs.LastLines(func(yield func(string, error) bool) {
			for line := range strings.SplitSeq(journal, ",") {
				yield(line, nil)
			}
		}, strings.Clone)
		if strings.Join(got, ",") != want || err != nil {
			t.Errorf("%s: got %q and %v, want %s", journal, got, err, want)
		}
	}
}
