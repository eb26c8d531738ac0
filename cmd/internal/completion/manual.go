package completion

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/alecthomas/kong"
)

// printManual prints the manual of a program in the format of man(7).
func printManual(out io.Writer, app *kong.Application) {
	summary, _, _ := strings.Cut(app.Help, "\n")
	fmt.Fprintf(out, ".TH %s 1 \"\" Strake\n.SH NAME\n%s \\- %s\n", strings.ToUpper(app.Name), app.Name, roff(summary))
	fmt.Fprintf(out, ".SH SYNOPSIS\n.B %s\n%s\n.SH DESCRIPTION\n%s\n.SH OPTIONS\n", app.Name, roff(app.Summary()), roff(app.Help))
	printOptions(out, app.Node)
	for i, command := range app.Leaves(true) {
		if i == 0 {
			fmt.Fprintln(out, ".SH COMMANDS")
		}
		fmt.Fprintf(out, ".SS %s\n%s\n", roff(command.Summary()), roff(command.Help+"\n\n"+command.Detail))
		printOptions(out, command)
	}
	fmt.Fprintln(out, ".SH SEE ALSO\nThe manual in /usr/share/doc/strake.")
}

func printOptions(out io.Writer, node *kong.Node) {
	for _, arg := range node.Positional {
		fmt.Fprintf(out, ".TP\n\\fI%s\\fR\n%s\n", roff(arg.Name), roff(cmp.Or(arg.Help, "Argument.")))
	}
	for _, f := range node.Flags {
		if f.Hidden {
			continue
		}
		fmt.Fprintf(out, ".TP\n\\fB%s\\fR\n%s\n", roff(f.String()), roff(f.Help))
		if len(f.Envs) > 0 {
			fmt.Fprintf(out, "[$%s]\n", f.Envs[0])
		}
	}
}

// roff escapes text, so that no line is a request of the formatter.
func roff(text string) string {
	return `\&` + strings.NewReplacer(`\`, `\e`, "-", `\-`, "\n\n", "\n.PP\n\\&", "\n", "\n.br\n\\&").Replace(strings.TrimSpace(text))
}
