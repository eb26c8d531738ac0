package page

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/usage"
)

// The size of a plot, in the coordinates of its SVG element.
const plotWidth, plotHeight = 60, 60

// bar shows one resource of a machine. The amounts can be usage.Unknown.
type bar struct {
	Label                 string
	used, reserved, total int64
	format                func(int64) string
	suffix                string // follows the total
}

// IsKnown reports whether the used part is known.
func (b bar) IsKnown() bool { return b.used >= 0 && b.total > 0 }

// IsFull reports whether at least 90 % are used.
func (b bar) IsFull() bool { return b.IsKnown() && b.UsedPercent() >= 90 }

func (b bar) UsedPercent() int64     { return b.percent(b.used) }
func (b bar) ReservedPercent() int64 { return b.percent(b.reserved) }

func (b bar) percent(n int64) int64 {
	if n <= 0 || b.total <= 0 {
		return 0
	}
	return int64(min(100, max(1, 100*float64(n)/float64(b.total))))
}

// Used returns a text such as "1.5G of 8G", or "95% of 8G" for a full bar.
func (b bar) Used() string {
	if !b.IsKnown() {
		return unknown
	}
	used := b.format(b.used)
	if b.IsFull() {
		used = fmt.Sprint(b.UsedPercent(), "%")
	}
	return used + " of " + b.format(b.total) + b.suffix
}

// Reserved returns a text such as "512M reserved".
func (b bar) Reserved() string {
	switch {
	case b.reserved < 0:
		return "reserved: " + unknown
	case b.reserved == 0:
		return "none reserved"
	}
	return b.format(b.reserved) + " reserved"
}

// plot shows the last hour of one figure of a unit. Its scale begins at 0.
type plot struct {
	Label string
	// Now and Peak are texts. Path is the line in SVG, with gaps for unknown figures.
	Now, Peak, Path string
}

// newPlot draws a series. Figures below minScale do not fill the height, so an idle unit has a flat line.
func newPlot(label string, ages []time.Duration, series []int64, minScale int64, format func(int64) string) plot {
	p := plot{Label: label, Now: unknown, Peak: unknown}
	if len(series) != len(ages) { // also if the machine has no figures of the unit
		return p
	}
	oldest := slices.IndexFunc(ages, func(age time.Duration) bool { return age <= usage.Span })
	if oldest < 0 || slices.Max(series[oldest:]) < 0 {
		return p
	}
	ages, series = ages[oldest:], series[oldest:]
	peak := slices.Max(series)
	if p.Peak = format(peak); isFresh(ages) && series[len(series)-1] >= 0 {
		p.Now = format(series[len(series)-1])
	}
	height := func(i int) int {
		if i < 0 || i == len(series) || series[i] < 0 {
			return -1
		}
		return int(math.Round(plotHeight * float64(series[i]) / max(1.1*float64(peak), float64(minScale))))
	}
	var path strings.Builder
	for i, age := range ages {
		x, h := plotWidth-int(plotWidth*age/usage.Span), height(i)
		switch {
		case h < 0:
		case height(i-1) < 0 || ages[i-1]-age > staleAfter:
			fmt.Fprintf(&path, "M%d %d %[1]d %[2]d", x, plotHeight-h) // twice, so that a single sample is a dot
		case h != height(i-1) || h != height(i+1) || ages[i]-ages[i+1] > staleAfter:
			fmt.Fprintf(&path, " %d %d", x, plotHeight-h)
		}
	}
	p.Path = path.String()
	return p
}

// requestPlot shows the requests of the last hour as a bar for each minute, and the errors as a part of each bar.
type requestPlot struct {
	Total, Errors, Peak  int64
	TotalPath, ErrorPath string
	// Missing has a phrase for each gap. The first IncompleteMinutes of the plot lack requests.
	Missing           []string
	IncompleteMinutes int
}

func newRequestPlot(r usage.Requests) *requestPlot {
	p := &requestPlot{Peak: slices.Max(r.Total)}
	draw := func(counts []int64) (sum int64, _ string) {
		var path strings.Builder
		for minute, n := range counts {
			if n > 0 {
				sum += n
				height := max(plotHeight*float64(n)/float64(max(p.Peak, n)), 1.5) // one error among thousands is visible
				fmt.Fprintf(&path, "M%d.1 %dv-%.1fh.8V%[2]dz", minute, plotHeight, height)
			}
		}
		return sum, path.String()
	}
	p.Total, p.TotalPath = draw(r.Total)
	p.Errors, p.ErrorPath = draw(r.Errors)
	first := r.Last.Add(time.Minute - usage.Span)
	for _, gap := range r.Gaps {
		switch {
		case gap.Until.IsZero():
			p.Missing = distinct.Append(p.Missing, "all requests at "+gap.Machine+", which does not answer")
			p.IncompleteMinutes = plotWidth
		case gap.Until.After(first):
			p.Missing = distinct.Append(p.Missing, "the requests at "+gap.Machine+" before "+gap.Until.Local().Format(time.TimeOnly+" MST"))
			p.IncompleteMinutes = max(p.IncompleteMinutes, min(int(gap.Until.Sub(first)/time.Minute)+1, plotWidth))
		}
	}
	return p
}

// isFresh reports whether the latest sample describes the present.
func isFresh(ages []time.Duration) bool { return len(ages) > 0 && ages[len(ages)-1] < staleAfter }

// formatSize uses the suffixes of unit files, in which K is 1024.
func formatSize(bytes int64) string {
	n, suffixes := float64(bytes), "BKMGTPE"
	for n >= 1000 {
		n, suffixes = n/1024, suffixes[1:]
	}
	return formatNumber(n) + suffixes[:1]
}

func formatCores(thousandths int64) string {
	if thousandths < 1000 {
		return fmt.Sprintf("%.2g", float64(thousandths)/1000)
	}
	return formatNumber(float64(thousandths) / 1000)
}

// formatPercent returns the share of one core.
func formatPercent(thousandths int64) string { return formatNumber(float64(thousandths)/10) + "%" }

func formatNumber(n float64) string {
	if n >= 10 {
		return fmt.Sprintf("%.0f", n)
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", n), ".0")
}
