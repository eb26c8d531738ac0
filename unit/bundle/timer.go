package bundle

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/config/calendar"
	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
)

// A unit with Schedule= in [X-Fleet] gets a timer. The timer counts as a file of the folder, so it can have drop-ins.

// addTimer adds the timer of an entry, if that has Schedule=.
func (f *folder) addTimer(job Entry) error {
	var times []string
	var file string // of the last Schedule=
	var line int
	for i, s := range job.Sources {
		for j, o := range s.File.Options() {
			isOwn := s.Type() == unit.Name(job.Name).Suffix() || s.Type() == ".service"
			if o.Section != "X-Fleet" || o.Name != "Schedule" || !isOwn {
				continue
			}
			file = s.Path
			line = s.File.Line(j)
			text := strings.Trim(o.Value, `"`)
			schedule, err := calendar.Parse(text, time.UTC) // the zone of a machine would change in a fail-over
			if err != nil {
				return faultAt(file, line, fmt.Errorf("Schedule %q: %w", text, err)) //nolint:staticcheck // the name of a key
			}
			times = append(times, schedule.OnCalendar()...)
			if doubt := doubtAbout(schedule, time.Now()); doubt != "" {
				job.Sources[i].Warnings = append(slices.Clip(job.Sources[i].Warnings), unit.Warning{Key: o.Name, Line: s.File.Line(j), Text: doubt})
			}
		}
	}
	if times == nil {
		return nil
	}
	name := unit.Name(job.Name).Stem() + ".timer"
	if other := f.units[name]; other != nil {
		return faultAt(file, line, fmt.Errorf("Schedule makes the timer %s, and the folder has %s already: remove one of them", name, other.Path)) //nolint:staticcheck // the name of a key
	}
	if obstacle := whyNoSchedule(job.Unit); obstacle != "" {
		return faultAt(file, line, fmt.Errorf("Schedule %s", obstacle)) //nolint:staticcheck // the name of a key
	}
	timer := &source{Source: Source{Name: name, Path: name}, text: timerText(job.Unit, times)}
	timer.parse(timer.text)
	f.addUnit(name, f.add(timer))
	return nil
}

func doubtAbout(s calendar.Schedule, now time.Time) string {
	if s.Next(now).IsZero() {
		return "Schedule has only times in the past, so the job does not run"
	}
	if skipped := s.Skipped(now); !skipped.IsZero() {
		return skipped.Format("the job does not run at 15:04 on 2006-01-02") + ", because the clocks skip that time: choose another hour, or UTC"
	}
	return ""
}

// whyNoSchedule completes a sentence about Schedule=, or returns "" if the unit can have it.
func whyNoSchedule(u unit.Unit) string {
	file, files := u.File.SplitFiles()
	restart := bundlefile.Open(u.Name, file, files).Parts[0].Value("Service", "Restart")
	options, _, _ := unit.ParseOptions(u.Name, u.File) // a deployment reports the error
	switch name := unit.Name(u.Name); {
	case name.Suffix() != ".service" && name.Suffix() != ".container", name.IsTemplate():
		return "works only in a .service or .container file that is no template: write a timer"
	case options.Global:
		return "cannot be used with Global: write a global timer"
	case options.Once:
		return "cannot be used with Once"
	case options.Routes != nil:
		return "cannot be used with Host or Expose, because a job ends"
	case !unit.ProfileOf(u.Name, u.File).Job, restart != "" && restart != "no":
		return "needs Type=oneshot, and neither RemainAfterExit= nor Restart= in [Service]"
	}
	return ""
}

// timerText lets the timer wait for the services on which its job depends. systemd starts the job without asking
// the agent, and would make up for a missed run before the database is back.
func timerText(job unit.Unit, times []string) string {
	profile := unit.ProfileOf(job.Name, job.File)
	lines := []string{"[Unit]", "Description=Schedule of " + job.Name, "[Timer]", "Unit=" + profile.Service}
	for _, value := range times {
		lines = append(lines, "OnCalendar="+value)
	}
	lines = append(lines, "AccuracySec=1s", "Persistent=true", "[X-Schedule]", "Job="+job.Name, "["+composefile.Section+"]")
	for _, d := range profile.Compose.DependsOn {
		d.Restart = false
		lines = append(lines, "DependsOn="+d.String())
	}
	return strings.Join(lines, "\n") + "\n"
}
