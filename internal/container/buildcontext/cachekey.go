package buildcontext

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

var (
	// runStep matches a RUN instruction with its continued lines, and the comments between these.
	runStep   = lazy.Regexp(`(?im)^[ \t]*RUN\b(?:.*\\[ \t\r]*\n(?:[ \t\r]*(?:#.*)?\n)*)*.*`)
	heredoc   = lazy.Regexp(`[^<]<<-?["']?([A-Za-z_][\w.-]*)`)
	mountFlag = lazy.Regexp(`--mount=(\S+)`)
)

// AddCacheKeys returns a Dockerfile in which each RUN depends on all its inputs. Podman's cache overlooks the text
// of a here-document in some versions, and the files of a bind mount in older ones. It would then give the old
// image for a new source. So each such step gets a line ARG before it, whose name has a hash of these inputs.
func AddCacheKeys(ctx context.Context, dockerfile []byte, files fs.FS) ([]byte, error) {
	var result []byte
	for rest := string(dockerfile); ; {
		at := runStep().FindStringIndex(rest)
		if at == nil {
			return append(result, rest...), nil
		}
		step := rest[at[0]:at[1]]
		inputs := documentsOf(step, rest[at[1]:])
		end := at[1] + len(inputs)
		for _, m := range mountFlag().FindAllStringSubmatch(step, -1) {
			sum, err := sumOfMount(ctx, m[1], string(dockerfile), files)
			if err != nil {
				return nil, err
			}
			inputs += sum
		}
		result = append(result, rest[:at[0]]...)
		if inputs != "" {
			result = fmt.Appendf(result, "ARG cache_key_%.8x=1\n", sha256.Sum256([]byte(inputs)))
		}
		result = append(result, rest[at[0]:end]...)
		rest = rest[end:]
	}
}

// documentsOf returns the beginning of the text after a step that belongs to its here-documents.
func documentsOf(step, after string) string {
	end := 0
	for _, m := range heredoc().FindAllStringSubmatch(step, -1) {
		last := regexp.MustCompile(`(?m)^\t*` + regexp.QuoteMeta(m[1]) + `\r?$`)
		if at := last.FindStringIndex(after[end:]); at != nil {
			end += at[1]
		}
	}
	return after[:end]
}

// sumOfMount returns a hash of the files of the context on which a mount may depend, or "".
func sumOfMount(ctx context.Context, mount, dockerfile string, files fs.FS) (string, error) {
	options := map[string]string{"type": "bind"}
	for option := range strings.SplitSeq(mount, ",") {
		key, value, _ := strings.Cut(strings.Trim(option, `"'\`), "=")
		options[strings.ToLower(key)] = strings.Trim(value, `"'`)
	}
	source := path.Join(".", options["source"], options["src"])
	if from := options["from"]; from != "" {
		stage := regexp.MustCompile(`(?im)\sAS\s+` + regexp.QuoteMeta(strings.ToValidUTF8(from, "")) + `\s*$`)
		if !stage.MatchString(dockerfile) { // an image
			return "", nil
		}
		source = "."
	}
	if options["type"] != "bind" {
		return "", nil
	}
	part := Context{Dir: files}
	if source != "." && isPlainPath(files, source) {
		part.Ignore, _ = ParseIgnore([]byte("*\n!" + source)) // without it, all files count
	}
	summary, err := part.Scan(ctx)
	return summary.Sum, err
}

// isPlainPath reports whether a path exists, and has neither a link nor a sign with a meaning in a pattern.
func isPlainPath(files fs.FS, name string) bool {
	for at := name; at != "."; at = path.Dir(at) {
		if info, err := fs.Lstat(files, at); err != nil || info.Mode().Type() == fs.ModeSymlink {
			return false
		}
	}
	return !strings.ContainsAny(name, `*?[]\^`)
}
