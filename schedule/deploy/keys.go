package deploy

import (
	"cmp"
	_ "embed"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// keyList has the keys that systemd 257 and Podman 5 know. Each paragraph begins with its sections.
// A later version may know more, so an unknown key is only a warning.
//
//go:embed keys.txt
var keyList string

func keysOf(section string) (keys []string) {
	for paragraph := range strings.SplitSeq(keyList, "\n\n") {
		if sections, list, _ := strings.Cut(paragraph, "\n"); strings.Contains(sections, "["+section+"]") {
			keys = append(keys, strings.Fields(list)...)
		}
	}
	return keys
}

// checkKeys finds misspelt sections and keys. systemd would skip them with a line in the journal of a machine.
func checkKeys(s bundle.Source) (warnings []unit.Warning) {
	sections := []string{"Unit", "Install", "X-Fleet", strings.ToUpper(s.Type()[1:2]) + s.Type()[2:]}
	if unit.Name(s.Type()).IsQuadlet() {
		sections = append(sections, "Service", "Quadlet")
	}
	var section string
	var keys []string
	for i, o := range s.File.Options() {
		warn := func(text, meant string) {
			if meant != "" {
				text += fmt.Sprintf(", did you mean %q?", meant)
			}
			warnings = append(warnings, unit.Warning{Key: o.Name, Line: s.File.Line(i), Text: text})
		}
		isFirst := o.Section != section
		if isFirst {
			section, keys = o.Section, keysOf(o.Section)
		}
		switch {
		case !slices.Contains(sections, section):
			if !isFirst {
				continue
			}
			meant := cmp.Or(usertext.Suggest(section, sections), usertext.Suggest("X-"+section, []string{"X-Fleet"}))
			if !strings.HasPrefix(section, "X-") || meant == "X-Fleet" {
				warn(fmt.Sprintf("%s= is ignored, because its section [%s] is unknown", o.Name, section), meant)
			}
		case section == "X-Fleet" || strings.HasPrefix(o.Name, "X-"):
		case !slices.Contains(keys, o.Name):
			text := fmt.Sprintf("unknown key %q in [%s]", o.Name, section)
			if j := slices.IndexFunc(sections, func(other string) bool { return slices.Contains(keysOf(other), o.Name) }); j >= 0 {
				warn(text+": it belongs in ["+sections[j]+"]", "")
			} else {
				warn(text, usertext.Suggest(o.Name, keys))
			}
		case slices.Contains([]string{"Requires", "BindsTo", "Requisite", "PartOf", "Wants", "After"}, o.Name):
			if i := slices.IndexFunc(strings.Fields(o.Value), isNoUnit); i >= 0 && !strings.Contains(o.Value, "\n") {
				warn(fmt.Sprintf("%s= ignores %q, which is not the name of a unit", o.Name, strings.Fields(o.Value)[i]), "")
			}
		case section == "Service" && o.Name == "EnvironmentFile" && strings.IndexAny(strings.TrimPrefix(o.Value, "-")+"/", "/%") != 0:
			warn("systemd ignores a relative path here, and the file does not travel with the unit: use Environment=, Secrets=, or a path on the machines", "")
		case strings.Contains(o.Value, " # ") && !strings.ContainsAny(o.Value, "\"'\n") && o.Name != "Description":
			warn("a comment needs a line of its own: here it is a part of the value", "")
		case section == "Network" && o.Name == "Driver" && !isOverlayDriver(o) && usertext.Suggest(strings.Trim(o.Value, "'"), []string{"overlay"}) != "":
			warn(fmt.Sprintf("Driver=%s is unknown", o.Value), "overlay")
		case section == "Service" && o.Name == "Type" && !slices.Contains([]string{"", "simple", "exec", "forking", "oneshot", "dbus", "notify", "notify-reload", "idle"}, o.Value):
			warn(fmt.Sprintf("Type=%s is unknown", o.Value), "")
		case o.Name == "Restart" && !slices.Contains([]string{"", "no", "always", "on-success", "on-failure", "on-abnormal", "on-watchdog", "on-abort"}, o.Value):
			warn(fmt.Sprintf("Restart=%s is ignored: use always, on-failure or no", o.Value), "")
		}
	}
	return warnings
}

func isNoUnit(word string) bool { return unit.Mangle(word) != word && !strings.Contains(word, "%") }

// ignoredOptions finds [X-Fleet] in a file that is only a part of a unit.
func ignoredOptions(s bundle.Source, owner string) (warnings []unit.Warning) {
	for i, o := range s.File.Options() {
		if o.Section == "X-Fleet" && o.Name != "Secrets" {
			warnings = append(warnings, unit.Warning{Line: s.File.Line(i), Text: fmt.Sprintf("%s= has no effect on %s: set it in that file", o.Name, owner)})
		}
	}
	return warnings
}

// checkAtMostOnce refuses the option where it has no effect, because the unit could then run twice. isMain is
// false for a file that is only a part of the unit.
func checkAtMostOnce(s bundle.Source, owner string, isMain bool) error {
	for i, o := range s.File.Options() {
		if o.Name == "AtMostOnce" && (o.Section != "X-Fleet" || !isMain) {
			return Warning{File: s.Path, Line: s.File.Line(i)}.errorf("AtMostOnce= has no effect here: set it in [X-Fleet] of %s", owner)
		}
	}
	return nil
}

// variableName matches the names that systemd accepts.
var variableName = lazy.Regexp(`^[A-Za-z_]\w*=`)

// checkVariables refuses a word of Environment= that systemd would skip. systemd prints such a word in the journal,
// where each reader sees the value. So the error has only its place.
func checkVariables(s bundle.Source) error {
	for i, o := range s.File.Options() {
		if o.Name != "Environment" || !slices.Contains([]string{"Service", "Socket", "Mount", "Swap"}, o.Section) {
			continue
		}
		if problem := problemOfVariables(strings.ReplaceAll(o.Value, "\\\n", " ")); problem != "" {
			return Warning{File: s.Path, Line: s.File.Line(i)}.errorf("Environment= in [%s] %s; systemd would skip it, and print it in the journal", o.Section, problem)
		}
	}
	return nil
}

var (
	quotedWord = lazy.Regexp(`^\s*((?:[^\s"'\\]|\\.|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')+)(?:\s|$)`)
	// escape matches the escapes of systemd.syntax(7), and the specifiers of systemd.unit(5).
	escape = lazy.Regexp(`\\([abfnrtvs\\"']|x[[:xdigit:]]{2}|[0-3][0-7]{2}|u[[:xdigit:]]{4}|U[[:xdigit:]]{8})|%[%aAbBcCdDEfgGhHiIjJlLmMnNopPqrRsStTuUvVwWyY]`)
	// badSpecifier matches what is left of the specifiers after escape.
	badSpecifier = lazy.Regexp(`%[[:alnum:]]`)
)

func problemOfVariables(text string) string {
	for strings.TrimSpace(text) != "" {
		m := quotedWord().FindStringSubmatch(text)
		if m == nil {
			return "has a quote that does not end"
		}
		text = text[len(m[0]):]
		plain := escape().ReplaceAllString(m[1], "_")
		switch {
		case strings.Contains(plain, `\`):
			return `has an unknown escape: write \\ for a backslash`
		case badSpecifier().MatchString(plain):
			return "has an unknown specifier: write %% for a percent sign"
		case !variableName().MatchString(strings.NewReplacer(`"`, "", "'", "").Replace(plain)):
			return `has a word that is not NAME=VALUE with a name of letters, digits and _: write "NAME=two words" in quotes`
		}
	}
	return ""
}
