package buildcontext

import (
	"io/fs"
	"iter"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// Podman reads some Dockerfiles otherwise than Docker does. Mend rewrites those forms that have an equal for Podman.
// Differences names the other ones.

// Build is a Dockerfile with the flags of "podman build", and the architecture of the machine.
type Build struct {
	Dockerfile []byte
	Flags      []string
	Arch       string
}

// Mend returns a build for which Podman gives the image that Docker gives for the original. It takes the files of
// the context.
func Mend(b Build, files fs.FS) Build {
	d := parseDockerfile(b)
	if d.stages == nil {
		return b
	}
	target := d.stages[len(d.stages)-1]
	b.Flags = slices.Clone(b.Flags)
	for i, flag := range b.Flags {
		if name, isTarget := strings.CutPrefix(flag, "--target="); isTarget && d.stage(name) != nil {
			target = d.stage(name)
			b.Flags[i] = "--target=" + target.name
		}
	}
	for _, i := range d.instructions {
		d.mendFlags(i)
		dropEmptyPatterns(i, files)
	}
	after := map[*instruction]string{} // new lines
	for _, s := range d.stages {
		from := s.instructions[0]
		if s.parent == nil {
			continue
		}
		from.replace(from.words[0], s.parent.name) // Podman minds its case, and version 4 knows no TARGETARCH here
		for _, i := range s.parent.history() {
			if i.is("ARG") { // Podman forgets it at the end of its stage
				after[from] += "\n" + i.text
			}
		}
	}
	// Podman before 5.2 discards what RUN writes below a VOLUME. At the end of the image, the line does no harm.
	last := target.instructions[len(target.instructions)-1]
	if last.keyword == "" { // the end of the file
		last = target.instructions[len(target.instructions)-2]
	}
	early := slices.DeleteFunc(d.earlyVolumes(), hasVariable)
	for _, i := range target.history() {
		if slices.Contains(early, i) {
			after[last] += "\n" + i.text
		}
	}
	for _, i := range early {
		i.text = ""
	}
	var text strings.Builder
	for _, i := range d.instructions {
		text.WriteString(i.before + i.text + i.documents + after[i])
	}
	b.Dockerfile = []byte(text.String())
	return b
}

var (
	// needlessFlag matches the flags that Podman may refuse, and that leave the files of the image as they are.
	needlessFlag = lazy.Regexp(`^((COPY|ADD) --link(=.*)?|HEALTHCHECK --start-interval=.*)$`)
	stageInFlag  = lazy.Regexp(`^(--from=|--mount=(?:.*,)?from=)([^,]+)(.*)$`)
)

func (d dockerfile) mendFlags(i *instruction) {
	for _, flag := range i.flags {
		if m := stageInFlag().FindStringSubmatch(flag); m != nil && d.stage(m[2]) != nil {
			i.replace(flag, m[1]+d.stage(m[2]).name+m[3])
		} else if needlessFlag().MatchString(i.keyword + " " + flag) {
			i.replace(flag, "")
		}
	}
}

// dropEmptyPatterns removes the sources of a COPY that are patterns without a match. Docker skips them.
func dropEmptyPatterns(i *instruction, files fs.FS) {
	isElsewhere := slices.ContainsFunc(i.flags, func(flag string) bool { return strings.HasPrefix(flag, "--from=") })
	hasPlainWords := len(i.words) > 1 && i.documents == "" && !strings.HasPrefix(i.words[0], "[")
	if !i.is("COPY", "ADD") || isElsewhere || !hasPlainWords {
		return
	}
	sources := i.words[:len(i.words)-1]
	empty := 0
	for _, source := range sources {
		if isEmptyPattern(source, files) {
			i.replace(source, "")
			empty++
		}
	}
	if empty == len(sources) {
		i.text = ""
	}
}

// isEmptyPattern reports whether a source surely is a pattern, and matches nothing in a folder that exists.
func isEmptyPattern(source string, files fs.FS) bool {
	if !strings.ContainsAny(source, "*?[") || strings.ContainsAny(source, `$"'\:`) || strings.Contains(source, "**") {
		return false
	}
	pattern := path.Join(".", path.Clean("/"+source))
	matches, errPattern := fs.Glob(files, pattern)
	folders, _ := fs.Glob(files, path.Dir(pattern)) // it is valid if the whole pattern is
	_, errLiteral := fs.Lstat(files, pattern)
	return errPattern == nil && matches == nil && folders != nil && errLiteral != nil
}

// earlyVolumes returns the instructions VOLUME that a RUN follows.
func (d dockerfile) earlyVolumes() (early []*instruction) {
	for _, s := range d.stages {
		isEarly := false
		for _, i := range slices.Backward(s.history()) {
			isEarly = isEarly || i.is("RUN")
			if isEarly && i.is("VOLUME") && !slices.Contains(early, i) {
				early = append(early, i)
			}
		}
	}
	return early
}

func hasVariable(i *instruction) bool { return strings.Contains(i.text, "$") }

// Difference is a line that Podman builds otherwise than Docker, or not at all.
type Difference struct {
	Line int
	Text string // completes a sentence about Podman
	// Before is the first version of Podman that may lack the difference, or "" if all have it.
	Before string
}

// refusedFlags has the flags that Podman refuses, with the way out. A later version fails clearly, if it does too.
var refusedFlags = []struct {
	pattern *regexp.Regexp
	before  string // the version
	advice  string
}{
	{regexp.MustCompile(`^--chmod=["']?[a-z+=-]`), "5.9", "--chmod with letters: write a number, such as 755"},
	{regexp.MustCompile(`^--parents\b`), "5.5", "--parents: write one COPY for each folder"},
	{regexp.MustCompile(`^--mount=(.*,)?env=`), "5.5", "a secret with env=: build the image with Docker, and load it"},
}

// Differences returns what Mend leaves, in the order of the lines.
func Differences(b Build) (all []Difference) {
	add := func(i *instruction, before, text string) {
		if next := (Difference{i.line, text, before}); !slices.Contains(all, next) {
			all = append(all, next)
		}
	}
	d := parseDockerfile(b)
	early := d.earlyVolumes()
	for _, i := range d.instructions {
		for _, refused := range refusedFlags {
			if slices.ContainsFunc(i.flags, refused.pattern.MatchString) {
				add(i, refused.before, "refuses "+refused.advice)
			}
		}
		if i.documents != "" {
			add(i, "5.0", "refuses a here-document on Ubuntu: put its text into a file")
		}
		if hasVariable(i) && slices.Contains(early, i) {
			add(i, "5.2", "discards the files that a later RUN writes below this VOLUME: move the line to the end")
		}
	}
	for _, s := range d.stages {
		variables := map[string]string{} // of ENV
		for _, i := range s.history() {
			for name, value := range i.assignments() {
				set, isSet := variables[name]
				isSame := set == value || set == "$"+name || set == "${"+name+"}"
				if i.is("ENV") {
					variables[name] = value
				} else if isSet && !isSame {
					add(i, "", "keeps the value of the earlier ENV "+name+", whereas Docker takes this ARG: give the argument another name")
				}
			}
		}
	}
	slices.SortStableFunc(all, func(a, b Difference) int { return a.Line - b.Line })
	return all
}

// assignments yields the names and the values of an ARG or an ENV.
func (i *instruction) assignments() iter.Seq2[string, string] {
	words := i.words
	if i.is("ENV") && len(words) > 1 && !strings.Contains(words[0], "=") { // the old form
		words = []string{words[0] + "=" + strings.Join(words[1:], " ")}
	}
	return func(yield func(name, value string) bool) {
		for _, word := range words {
			name, value, _ := strings.Cut(word, "=")
			if !i.is("ARG", "ENV") || !yield(name, strings.Trim(value, `"'`)) {
				return
			}
		}
	}
}
