//go:build linux

package machines_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// This file runs the commands of a page of the manual, and compares their output with the page.

// pageStep is a command behind a prompt, with the output that the page shows below it.
type pageStep struct {
	place   string // file and line
	heading string
	prompt  string // "$", "all#", "m1#", ...
	command string
	shown   []string // "..." stands for any lines, or for the rest of its line
}

var (
	promptLine = regexp.MustCompile(`^    (\$|all#|m\d#) (.*)`)
	// onlyLooks matches the commands that change nothing. A reader repeats them until the cluster has settled.
	onlyLooks = regexp.MustCompile(`^(strake status|fleetctl (volume points|volume list|status|logs)|podman exec|curl (https|--resolve))`)
	// variable matches what differs between two runs: tokens, times, ages, names of machines, and long words, which count if they have a digit.
	variable = regexp.MustCompile(`S1\.\S+|((Mon|Tue|Wed|Thu|Fri|Sat|Sun) )?\d{4}-\d\d-\d\d([ T]\d\d:\d\d:\d\d(\.\d+)?)?|(\d+[hms])+ old(, current)?|\bm\d\b|\b[0-9a-z]{6,}(-\d+)?\b`)
	spaces   = regexp.MustCompile(`[ \t]+`)
	// commitOfBuild follows the version in a build from a checkout without the tag of the release.
	commitOfBuild = regexp.MustCompile(`\+[0-9a-f]{12}(-dirty)?`)
	// hostDelay is the advice of a join whose packets have waited for a processor of the host.
	hostDelay = regexp.MustCompile(`The round trip to \S+ takes .*\n`)
	// terminalNoise is what a terminal does not show.
	terminalNoise = regexp.MustCompile("\r|\x1b\\[[0-9;?]*[A-Za-z]")
	// notInAnchor is what GitHub leaves out of the anchor of a heading.
	notInAnchor = regexp.MustCompile(`[^\w -]`)
)

const question = "Type yes to go on: "

// readPage returns the commands of a page. A name such as "bad-day.md#all-is-lost" selects one section, with its subsections.
func readPage(t *testing.T, name string, inLab *strings.Replacer) (steps []pageStep) {
	file, anchor, hasSection := strings.Cut(name, "#")
	text, err := os.ReadFile("../../../docs/" + file)
	ok(t, err)
	var heading string
	sectionLevel := 0  // the level of the section's heading, or 0 outside the section
	var last *pageStep // nil outside a block with a prompt
	for i, line := range strings.Split(inLab.Replace(string(text)), "\n") {
		switch prompt := promptLine.FindStringSubmatch(line); {
		case strings.HasPrefix(line, "#"):
			heading = strings.TrimLeft(line, "# ")
			last = nil
			level := strings.Index(line, " ")
			switch {
			case anchorOf(heading) == anchor:
				sectionLevel = level
			case level <= sectionLevel:
				sectionLevel = 0
			}
		case line == "", hasSection && sectionLevel == 0:
		case prompt != nil:
			steps = append(steps, pageStep{place: fmt.Sprint(file, ":", i+1), heading: heading, prompt: prompt[1], command: prompt[2]})
			last = &steps[len(steps)-1]
		case !strings.HasPrefix(line, "    "):
			last = nil
		case last != nil:
			last.shown = append(last.shown, line)
		}
	}
	if len(steps) == 0 {
		t.Fatalf("%s has no command", name)
	}
	return steps
}

func anchorOf(heading string) string {
	return strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
}

func (s pageStep) shows(text string) bool { return strings.Contains(strings.Join(s.shown, "\n"), text) }

// mustFail reports whether the page shows a command that exits with an error.
func (s pageStep) mustFail() bool { return s.shows("Problem: ") || s.shows(" failed: ") }

// pattern returns an expression for the whole output. It has a group for each of the values that the page shows.
func (s pageStep) pattern() (_ *regexp.Regexp, values []string) {
	var b strings.Builder
	for line := range strings.Lines(normalize(strings.Join(s.shown, "\n"))) {
		line, isCut := strings.CutSuffix(strings.TrimSuffix(line, "\n"), "...")
		if line == "" {
			b.WriteString(`(?:.*\n)*?`)
			continue
		}
		end := 0
		for _, at := range variable.FindAllStringIndex(line, -1) {
			if value := line[at[0]:at[1]]; strings.ContainsAny(value, "0123456789") {
				b.WriteString(regexp.QuoteMeta(line[end:at[0]]) + "(" + patternOfValue(value) + ")")
				values = append(values, value)
				end = at[1]
			}
		}
		b.WriteString(regexp.QuoteMeta(line[end:]))
		if isCut {
			b.WriteString(".*")
		}
		b.WriteString(`\n`)
	}
	return regexp.MustCompile(`\A` + b.String() + `\z`), values
}

func patternOfValue(value string) string {
	switch {
	case strings.Contains(value, " old"):
		return `\S+ old(?:, current)?`
	}
	return strings.Repeat(`\S+ `, strings.Count(value, " ")) + `\S+?`
}

// normalize removes the differences of layout and build: empty lines, widths of columns, the echo of an answer, and the commit.
func normalize(output string) string {
	output = commitOfBuild.ReplaceAllString(output, "")
	output = hostDelay.ReplaceAllString(output, "")
	output = terminalNoise.ReplaceAllString(output, "")
	output = strings.ReplaceAll(output, question+"yes", question)
	output = strings.ReplaceAll(output, question, question+"\n")
	var b strings.Builder
	for line := range strings.Lines(output) {
		if line = strings.TrimSpace(line); line != "" && line != "yes" {
			b.WriteString(spaces.ReplaceAllString(line, " ") + "\n")
		}
	}
	return b.String()
}

// A reader follows pages of the manual.
type reader struct {
	*site                      // its first three machines are "all"
	laptop *machinelab.Machine // has the prompt "$"
	inLab  *strings.Replacer   // adapts the text of each page
	values map[string]string   // what the commands have printed in place of the values of the pages
}

// follow runs all commands of a page or a section. An event happens before the first command under its heading.
func (r *reader) follow(name string, events map[string]func()) {
	for _, step := range readPage(r.T, name, r.inLab) {
		if event := events[step.heading]; event != nil {
			event()
			delete(events, step.heading)
		}
		for _, m := range r.machinesOf(step.prompt) {
			r.perform(step, m)
		}
	}
	for heading := range events {
		r.Fatalf("%s has no command under the heading %q", name, heading)
	}
}

func (r *reader) machinesOf(prompt string) []*machinelab.Machine {
	switch prompt {
	case "$":
		return []*machinelab.Machine{r.laptop}
	case "all#":
		return r.machines[:3]
	}
	return []*machinelab.Machine{r.machines[prompt[1]-'1']}
}

// stepLimit ends a command that hangs. On a busy host, one apply builds and starts the shop in two and a half minutes.
const stepLimit = 10 * time.Minute

func (r *reader) perform(step pageStep, m *machinelab.Machine) {
	command := variable.ReplaceAllStringFunc(step.command, func(value string) string {
		isMachine := len(value) == len("m1") // the tests put the data where the pages have it
		if actual := r.values[value]; actual != "" && !isMachine {
			return actual
		}
		return value
	})
	if step.shows(question) {
		command = fmt.Sprintf("echo yes | script --quiet --return --command %q /dev/null", command)
	}
	pattern, values := step.pattern()
	for start := time.Now(); ; pause(start) {
		out, err := runWithin(r.T, stepLimit, m, "bash", "exec 2>&1; cd /root; "+command)
		found := pattern.FindStringSubmatch(normalize(out))
		isAsShown := found != nil || step.shown == nil
		if isAsShown && (err != nil) == step.mustFail() {
			r.Logf("%s (%.0f s)\n%s %s\n%s", step.place, time.Since(start).Seconds(), step.prompt, command, out)
			for i, value := range values {
				r.values[value] = found[i+1]
			}
			return
		}
		if !onlyLooks.MatchString(command) || time.Since(start) > enough {
			r.Fatalf("%s: %s %s\ngot the error %v, and:\n%s\nthe page shows:\n%s", step.place, step.prompt, command, err, out, strings.Join(step.shown, "\n"))
		}
	}
}
