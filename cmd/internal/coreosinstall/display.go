package coreosinstall

import (
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/strakeproject/strake/cloudconfig/install"
)

// display shows the progress between the lines of the log. A terminal gets a bar for each stage. A file or the
// journal gets a line for each quarter.
type display struct {
	out      *os.File
	terminal bool

	stage   install.Stage
	quarter int64
	drawn   time.Time
	open    bool // the cursor is behind a bar
}

func newDisplay(out *os.File) *display {
	return &display{out: out, terminal: term.IsTerminal(int(out.Fd()))}
}

func (d *display) progress(stage install.Stage, done, total int64) {
	first, quarter := stage != d.stage, 4*done/max(total, 1)
	if first {
		d.endLine()
	}
	amount := fmt.Sprintf("%d MiB", done>>20)
	if total > 0 {
		amount = fmt.Sprintf("%3d%% of %d MiB", 100*done/total, total>>20)
	}
	switch {
	case !d.terminal && (first || total > 0 && quarter != d.quarter):
		fmt.Fprintf(d.out, "%-8s %s\n", stage, amount)
	case d.terminal && (first || done == total && quarter != d.quarter || time.Since(d.drawn) > 200*time.Millisecond):
		fmt.Fprintf(d.out, "\r%-8s %s%s", stage, d.bar(done, total), amount)
		d.drawn, d.open = time.Now(), true
	}
	d.stage, d.quarter = stage, quarter
}

// bar returns "" if the total is unknown or the terminal is too narrow.
func (d *display) bar(done, total int64) string {
	const text = 32 // the columns around the bar
	width := int64(40)
	if columns, _, err := term.GetSize(int(d.out.Fd())); err == nil && columns > 0 { // a serial console has no size
		width = min(width, int64(columns)-text)
	}
	if total <= 0 || width <= 0 {
		return ""
	}
	return fmt.Sprintf("[%-*s] ", width, strings.Repeat("#", int(width*min(done, total)/total)))
}

func (d *display) endLine() {
	if d.open {
		fmt.Fprintln(d.out)
		d.open = false
	}
}

// Write prints a line of the log.
func (d *display) Write(line []byte) (int, error) {
	d.endLine()
	return d.out.Write(line)
}

func (d *display) logger(level slog.Level) *slog.Logger {
	return slog.New(slog.NewTextHandler(d, &slog.HandlerOptions{Level: level, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey && level > slog.LevelDebug {
			return slog.Attr{}
		}
		return a
	}}))
}
