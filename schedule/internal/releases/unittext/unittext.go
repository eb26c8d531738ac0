// Package unittext shows unit files to people who must not see the passwords in them.
package unittext

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit"
)

const hidden = "(hidden)"

// isHarmless reports whether a setting has only names, numbers and times. Any command or variable can have a password.
func isHarmless(o unit.Option) bool {
	const keys = `ContainerName EnvironmentFile Image Network OnCalendar Pod PublishPort RemainAfterExit Restart RestartSec
		Secret Service ServiceName TimeoutStartSec Type Unit User Volume`
	if slices.Contains([]string{"Unit", "Install", "X-Fleet", "X-Scale", "X-Images", "X-Modes", "X-Compose"}, o.Section) {
		return o.Name != "HealthCheck"
	}
	return slices.Contains(strings.Fields(keys), o.Name) || o.Section == "X-Strake" && o.Name == "Command"
}

// Hide returns a file with only its harmless values, and only the names of the files that it contains.
func Hide(f *unit.File) *unit.File {
	main, files := f.SplitFiles()
	options := main.Options()
	for i, o := range options {
		if !isHarmless(o) {
			options[i].Value = hidden
		}
	}
	for name := range files {
		files[name] = hidden
	}
	main, _ = unit.NewFile(options) // they are from a valid file
	main, _ = main.WithFiles(files)
	return main
}

// Diff returns the changed lines of a unit, of its files and of its images, as diff -u does. A file may be nil. It hides
//
//   - the values in env files, and each value of a Compose service that is not harmless, because it may come from one;
//   - the arguments of a build;
//   - the value after a name such as PASSWORD= or --token, with its further lines, and the password in a URL;
//   - the whole of a file that has such a name, a private key or a Secret of Kubernetes, or that only its owner may read.
func Diff(name string, old, next *unit.File) string {
	before, after := textsOf(name, old), textsOf(name, next)
	both := strings.Join(slices.Concat(slices.Collect(maps.Values(before)), slices.Collect(maps.Values(after))), "\n")
	return diffTexts(before, after, func(label, was, is string) string {
		file, texts := strings.TrimPrefix(label, name+"/"), was+"\n"+is
		isUnit := label == name || unit.Name(file).IsQuadlet() || strings.HasSuffix(path.Dir(file), ".d")
		isEnv := !isUnit && (envName().MatchString(file) || regexp.MustCompile(`EnvironmentFile=.*`+regexp.QuoteMeta(path.Base(file))).MatchString(both))
		isSecret := secretName().MatchString(file) || secretText().MatchString(texts) || strings.Contains(both, fmt.Sprintf("File=%q 600", file))
		isConfig := path.Dir(file) == composefile.ConfigFolder
		canMaskValues := isUnit || isEnv
		if isConfig || isSecret && !canMaskValues {
			return "The file differs, and may be secret.\n"
		}
		masks := masksOf(texts, isUnit, isEnv, isUnit && strings.Contains(both, fromCompose))
		var b strings.Builder
		for _, line := range changedLines(was, is) {
			text := strings.TrimSuffix(line[1:], "\n")
			b.WriteString(line[:1] + cmp.Or(masks[text], text) + "\n")
		}
		return b.String()
	})
}

// fromCompose is a line of each container that package compose has made.
const fromCompose = "\nLabel=strake.expects-lasting-volumes="

var (
	podmanFlag = lazy.Regexp(`^PodmanArgs="?--[\w-]+=`)
	// plainSetting matches further lines of a Compose service that have only names, numbers and times.
	plainSetting = lazy.Regexp(`^((Add|Drop)Capability|DNS\w*|Driver|ExposeHostPort|File|Gateway|Health\w*(Interval|Timeout|Retries|Period)|` +
		`HostName|ImageTag|Internal|IP\w+|LogDriver|NetworkName|NoNewPrivileges|Notify|PidsLimit|Pull|ReadOnly|RunInit|SetWorkingDirectory|ShmSize|` +
		`StopTimeout|Subnet|Sysctl|Target|TimeoutStopSec|Timezone|Tmpfs|VolumeName|WorkingDir|` +
		`Check="Health\w+|` + // it comes from the image
		`Source|TasksMax|` +
		`PodmanArgs=--(cpu[\w-]*|memory[\w-]*|privileged|read-only-tmpfs|sdnotify|stop-signal|stop-timeout|ulimit)|Label=(com\.docker\.compose|strake)\.[\w-]+)=`)
)

// maskForCompose shows only the values that are harmless, because a variable of Compose can be in any.
func maskForCompose(section, text string) string {
	key, _, isSetting := strings.Cut(text, "=")
	switch {
	case strings.HasPrefix(text, "[") || strings.HasPrefix(text, "# "):
		return text
	case !isSetting:
		return hidden
	case isHarmless(unit.Option{Section: section, Name: key}) || plainSetting().MatchString(text):
		return text
	}
	return cmp.Or(buildArgument().FindString(text), podmanFlag().FindString(text), variable().FindString(text)) + hidden
}

const secretWord = `(?i:pass|pwd|secret|token|key|credential|auth|salt|dsn|webhook)`

var (
	envName     = lazy.Regexp(`(^|[./])env($|[./])`)
	secretName  = lazy.Regexp(secretWord)
	secretText  = lazy.Regexp(`PRIVATE KEY|kind:\s*"?Secret\b`)
	secretValue = lazy.Regexp(`(` + secretWord + `[\w.-]*(?:["']?\]?\s*[=:>]|["']\s*,)\s*|(?:^\s*|-)[\w-]*` + secretWord + `[\w-]*["\s,]+|\s(?i:password|identified by)\s+)\S.*`)
	secretNext  = lazy.Regexp(`\bname:\s*["']?[\w.-]*` + secretWord + `[\w.-]*["']?\s*$`) // a variable of Kubernetes
	secretBlock = lazy.Regexp(secretWord + `[\w.-]*["']?\s*[=:>]+\s*(?:[|>][-+\d]*|[\[{(])?\s*$`)
	urlPassword = lazy.Regexp(`(://[^:/@\s]*:)\S*@`)
	// buildArgument matches a line up to the value of its first build argument.
	buildArgument = lazy.Regexp(`^(BuildArg=["']?|.*?--build-arg[= ]+["']?)[\w.-]*=?`)
	variable      = lazy.Regexp(`^\s*(?:(?:Environment|Label)="?|export )?[\w.-]+=`)
)

// masksOf returns the lines that have something to hide, each with its replacement.
func masksOf(texts string, isUnit, isEnv, isCompose bool) map[string]string {
	masks, section := map[string]string{}, ""
	blockIndent, isQuoted, isContinued := math.MaxInt, false, false
	for text := range strings.SplitSeq(texts, "\n") {
		indent := len(text) - len(strings.TrimLeft(text, " \t"))
		if strings.TrimSpace(text) == "" {
			continue
		}
		if isCompose {
			if strings.HasPrefix(text, "[") {
				section = strings.Trim(text, "[]")
			}
			masks[text] = maskForCompose(section, text)
			continue
		}
		shown := text[:indent] + hidden
		if indent <= blockIndent && !isQuoted && !isContinued {
			if shown, blockIndent = mask(text, isUnit, isEnv), math.MaxInt; secretBlock().MatchString(text) {
				blockIndent = indent
			}
		}
		if isContinued = shown != text && strings.HasSuffix(text, `\`) || secretNext().MatchString(text); shown != text {
			masks[text] = shown
			isQuoted = isQuoted != (strings.Count(text, `"""`)%2 == 1)
		}
	}
	return masks
}

// mask hides what a line shows without the ones before it.
func mask(text string, isUnit, isEnv bool) string {
	key, _, _ := strings.Cut(text, "=")
	switch {
	case isEnv && strings.Trim(text[len(key):], `="' `) == "": // no variable, or the last line of a value in base64
		return hidden
	case isEnv:
		return variable().FindString(text) + hidden
	case isUnit && buildArgument().MatchString(text):
		return buildArgument().FindString(text) + hidden
	case isUnit && (key == "Secrets" || isHarmless(unit.Option{Name: key})):
		return text
	}
	return secretValue().ReplaceAllString(urlPassword().ReplaceAllString(text, "${1}"+hidden+"@"), "${1}"+hidden)
}

// textsOf returns the parts of a unit by their labels.
func textsOf(name string, f *unit.File) map[string]string {
	texts := map[string]string{}
	if f == nil {
		return texts
	}
	main, files := f.WithImages(nil).SplitFiles()
	texts[name] = main.String()
	for file, text := range files {
		texts[name+"/"+file] = text
	}
	images := f.Images()
	for _, image := range slices.Sorted(maps.Keys(images)) {
		texts[name] += "# " + image + " is " + images[image].String() + "\n"
	}
	return texts
}
