package datamark_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/data/datamark"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const once = "[Service]\nType=oneshot\nExecStart=/job\n[X-Fleet]\nOnce=yes\n"

var dataTime = time.Unix(1_800_000_000, 0)

func unitOf(t *testing.T, name, text string) record.Unit {
	t.Helper()
	f, err := unit.Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	u, err := record.Unit{Name: name, Application: "shop", DesiredState: record.Launched}.WithFile(f)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

// shop returns a job, a database, and a web server with uploads that waits for the job.
func shop(t *testing.T, jobLinks string) []record.Unit {
	return []record.Unit{
		unitOf(t, "migrate.service", once+"[Unit]\n"+jobLinks+"\n"),
		unitOf(t, "db.container", "[Container]\nImage=db\nVolume=rows:/rows\n"),
		unitOf(t, "web.container", "[Unit]\nAfter=migrate.service\n[Container]\nImage=web\nVolume=uploads:/u\n"),
		unitOf(t, "pooler.service", "[Unit]\nRequires=db.service\n[Service]\nExecStart=/pooler\n"),
	}
}

func restoreOf(volume, writer string, mark *record.Mark) record.Move {
	m := record.Move{Cause: record.MoveRestore, Units: []string{writer}, Volumes: []unit.Volume{{Name: volume}}}
	m.Group.Time = dataTime
	if mark != nil {
		m.Group.Marks = map[string]record.Mark{volume: *mark}
	}
	return m
}

func resultsOf(runs []record.JobRun) string {
	var all []string
	for _, run := range runs {
		all = append(all, run.Result)
	}
	return strings.Join(all, " ")
}

func TestAJobRunsAgainOnlyForItsOwnData(t *testing.T) {
	for _, links := range []string{"Requires=db.service", "After=db.service", "After=pooler.service", ""} {
		units := shop(t, links)
		units[0].Runs = []record.JobRun{{Hash: units[0].Hash.String(), Result: record.JobSucceeded}}
		all := datamark.NewUnits(units)
		if got := resultsOf(all.Runs(units[0], restoreOf("rows", "db.container", &record.Mark{}))); got != "" {
			t.Errorf("%q: got the runs %q on an older database, want none", links, got)
		}
		if got := resultsOf(all.Runs(units[0], restoreOf("uploads", "web.container", &record.Mark{}))); got != "success" {
			t.Errorf("%q: got the runs %q with older uploads, want the success", links, got)
		}
	}
}

func TestAJobRunsAgainForASkippedVolumeOnlyIfThatIsAllItsDataAndBeginsEmpty(t *testing.T) {
	const seed = "[Container]\nImage=seed\nVolume=cache:/cache\n[Service]\nType=oneshot\n[X-Fleet]\nOnce=yes\n"
	for name, c := range map[string]struct {
		links, group, to string
		hasRun           bool // on the restored data
		want             string
	}{
		"kept in the pool":          {group: "g", to: "m2", want: "success"},
		"kept in place":             {to: "m1", want: "success"},
		"empty":                     {to: "m2", hasRun: true, want: ""},
		"kept, with older rows":     {links: "After=db.service", to: "m1", want: ""},
		"empty, with the same rows": {links: "After=db.service", to: "m2", hasRun: true, want: "success"},
	} {
		job := unitOf(t, "seed.container", seed+"[Unit]\n"+c.links+"\n")
		job.Runs = []record.JobRun{{Hash: job.Hash.String(), Result: record.JobSucceeded}}
		var mark record.Mark
		if c.hasRun {
			mark.Runs = []record.MarkedRun{{Unit: job.Name, Hash: job.Hash.String(), Succeeded: true}}
		}
		m := restoreOf("rows", "db.container", &mark)
		m.From = "m1"
		m.To = c.to
		m.Group.ID = c.group
		m.Units = append(m.Units, job.Name)
		m.Volumes = append(m.Volumes, unit.Volume{Name: "cache"})
		m.Skipped = []string{"cache"}
		all := datamark.NewUnits([]record.Unit{job, shop(t, "")[1]})
		if got := resultsOf(all.Runs(job, m)); got != c.want {
			t.Errorf("%s: got the runs %q, want %q", name, got, c.want)
		}
	}
}

func TestTheRunsFollowTheMarkWhateverTheirTimes(t *testing.T) {
	for _, c := range []struct{ onData, inCluster, want string }{
		{"", "success", ""},
		{"", "interrupted", ""},
		{"running", "success", ""},
		{"running", "interrupted", "interrupted"},
		{"exit-code", "exit-code", "exit-code"},
		{"success", "success", "success"},
		{"success", "interrupted", "success"},
		{"success", "", "success"},
	} {
		for _, offset := range []time.Duration{-time.Hour, time.Hour} {
			units := shop(t, "Requires=db.service")
			setRun := func(result string) {
				units[0].Runs = nil
				if result != "" {
					units[0].Runs = []record.JobRun{{Hash: units[0].Hash.String(), Result: result, Started: dataTime.Add(offset)}}
				}
			}
			setRun(c.onData)
			mark := datamark.Next(record.Mark{}, record.VolumeGroup{Volumes: []unit.Volume{{Name: "rows"}}}, units, nil)
			mark, _ = datamark.FromTags([]string{"rows", datamark.Tag(mark)})
			setRun(c.inCluster)
			if got := resultsOf(datamark.NewUnits(units).Runs(units[0], restoreOf("rows", "db.container", &mark))); got != c.want {
				t.Errorf("%+v, %v: got %q", c, offset, got)
			}
		}
	}
}

func TestAnOldServiceStaysDoneUnlessAllItsDataLacksTheLaterRun(t *testing.T) {
	const service = "[Container]\nImage=job\n[Service]\nType=oneshot\n[X-Compose]\nService=migrate\nMayEnd=yes\n[Unit]\n"
	for name, c := range map[string]struct {
		links       string
		hasLaterRun bool // on the restored data, where it has only begun
		want        string
	}{
		"its only data":                  {links: "After=db.service", want: "released"},
		"in the middle of the later run": {links: "After=db.service", hasLaterRun: true, want: "begun success"},
		"a part of its data":             {links: "After=db.service web.service", want: "begun success"},
		"perhaps not its data":           {want: "begun success"},
	} {
		units := shop(t, "")
		units[0] = unitOf(t, "migrate.container", service+c.links+"\n")
		job := &units[0]
		job.Runs = []record.JobRun{{Hash: "later", Result: record.JobSucceeded}, {Hash: job.Hash.String(), Result: record.JobSucceeded}}
		var mark record.Mark
		if c.hasLaterRun {
			mark.Runs = []record.MarkedRun{{Unit: job.Name, Hash: "later"}}
		}
		mark.Runs = append(mark.Runs, record.MarkedRun{Unit: job.Name, Hash: job.Hash.String(), Succeeded: true})
		if got := resultsOf(datamark.NewUnits(units).Runs(*job, restoreOf("rows", "db.container", &mark))); got != c.want {
			t.Errorf("%s: got the runs %q, want %q", name, got, c.want)
		}
	}
}

func TestDataWithoutAMarkHasTheRunsFromBeforeItsTime(t *testing.T) {
	for offset, want := range map[time.Duration]string{-5 * time.Second: "success", 5 * time.Second: ""} {
		units := shop(t, "Requires=db.service")
		units[0].Runs = []record.JobRun{{Hash: units[0].Hash.String(), Result: record.JobSucceeded, Started: dataTime.Add(-time.Minute), Finished: dataTime.Add(offset)}}
		if got := resultsOf(datamark.NewUnits(units).Runs(units[0], restoreOf("rows", "db.container", nil))); got != want {
			t.Errorf("a run that has ended at %v: got %q, want %q", offset, got, want)
		}
	}
}

func TestALongTagKeepsTheLastRunOfEachJob(t *testing.T) {
	var mark record.Mark
	for job := range 200 {
		for file := range 20 {
			mark.Runs = append(mark.Runs, record.MarkedRun{Unit: fmt.Sprintf("job%d.service", job), Hash: fmt.Sprintf("%040d", file), Succeeded: true})
		}
	}
	tag := datamark.Tag(mark)
	short, _ := datamark.FromTags([]string{tag})
	last := 0
	for _, run := range short.Runs {
		if run.Hash == mark.Runs[0].Hash {
			last++
		}
	}
	if len(tag) > 64<<10 || strings.Contains(tag, ",") || last != 200 {
		t.Errorf("got %d bytes with the last runs of %d jobs, want at most 64 KiB without a comma, and 200", len(tag), last)
	}
}

func FuzzFromTags(f *testing.F) {
	f.Add(datamark.Tag(record.Mark{Releases: map[record.ApplicationName]int{"shop": 5}, Runs: []record.MarkedRun{{Unit: "a", Hash: "b"}}}))
	f.Add("mark:!")
	f.Fuzz(func(t *testing.T, tag string) {
		mark, ok := datamark.FromTags([]string{tag})
		again, _ := datamark.FromTags([]string{datamark.Tag(mark)})
		if ok && len(tag) < 1000 && !datamark.Equal(mark, again) {
			t.Errorf("%q: got %v, and then %v", tag, mark, again)
		}
	})
}
