package strake

import (
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"go.yaml.in/yaml/v4"
)

func TestTheManualHasEachSettingWithItsDefault(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	page, err := os.ReadFile("../../../docs/settings.md")
	check(err)
	want, err := parseConfig(nil, fstest.MapFS{})
	check(err)
	documented := map[string]bool{}
	for _, row := range regexp.MustCompile("(?m)^\\| `(.+?)` \\| `(.+?)` \\|").FindAllStringSubmatch(string(page), -1) {
		key, value := row[1], row[2]
		documented[key] = true
		text := strings.ReplaceAll(key, ".", ": {") + ": " + value + strings.Repeat("}", strings.Count(key, "."))
		got, err := parseConfig([]byte(text), fstest.MapFS{})
		got.Own = want.Own // it tells only that the text names the key
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v and %v, want the defaults %+v", text, got, err, want)
		}
	}

	text, err := yaml.Dump(want)
	check(err)
	var settings map[string]any
	check(yaml.Unmarshal(text, &settings))
	var walk func(prefix string, section map[string]any)
	walk = func(prefix string, section map[string]any) {
		for key, value := range section {
			if inner, _ := value.(map[string]any); len(inner) > 0 {
				walk(prefix+key+".", inner)
			} else if !documented[prefix+key] {
				t.Errorf("settings.md lacks %s%s", prefix, key)
			}
		}
	}
	walk("", settings)
}
