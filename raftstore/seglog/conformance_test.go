package seglog_test

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/internal/logcheck"
	"github.com/strakeproject/strake/raftstore/raftsim"
	"github.com/strakeproject/strake/raftstore/seglog"
)

var crashSeeds = flag.Uint64("seglog.seeds", 2, "number of random histories with crashes, for each segment size")

// opener returns a function that opens the log in the directory "log" of a disk.
func opener(segmentBytes int64) func(*raftsim.Disk) (raftstore.LogStore, error) {
	return func(d *raftsim.Disk) (raftstore.LogStore, error) {
		log, err := seglog.Open(context.Background(), seglog.Config{Dir: "log", FS: d.FS(), SegmentBytes: segmentBytes})
		if err != nil {
			return nil, err
		}
		return log, nil
	}
}

func mustOpen(t *testing.T, segmentBytes int64, d *raftsim.Disk) raftstore.LogStore {
	t.Helper()
	log, err := opener(segmentBytes)(d)
	if err != nil {
		t.Fatal(err)
	}
	return log
}

func mustClose(t *testing.T, store raftstore.LogStore) {
	t.Helper()
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestCrashesLeaveWhatWasSyncedAndAPrefixOfTheRest(t *testing.T) {
	for _, segmentBytes := range []int64{8 << 10, 64 << 10, 0} {
		for seed := range *crashSeeds {
			raftsim.TestLogStore(t, seed, opener(segmentBytes))
		}
	}
}

// The transcripts append groups and show the result. The command "crash" loses all data that is
// not synced.
func TestALogDoesWhatTheTranscriptsSay(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		disk := raftsim.NewDisk()
		log := mustOpen(t, 0, disk)
		defer func() { log.Close() }()
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			switch d.Cmd {
			case "reopen":
				if err := log.Close(); err != nil {
					t.Fatal(err)
				}
				log = mustOpen(t, 0, disk)
				return ""
			case "crash":
				disk.Crash(0, nil)
				_ = log.Close() // fails: its disk is gone
				log = mustOpen(t, 0, disk)
				return ""
			}
			return strings.ReplaceAll(run(t, log, d), "seglog:", "log:")
		})
	})
}

func run(t *testing.T, log raftstore.LogStore, d *datadriven.TestData) string {
	switch d.Cmd {
	case "append":
		return appendGroup(t, log, d)
	case "state":
		st, err := log.State()
		if err != nil {
			return err.Error() + "\n"
		}
		return fmt.Sprintf("term %d vote %d commit %d, base %d/%d, last %d\n",
			st.Hard.Term, st.Hard.Vote, st.Hard.Commit, st.Base.Index, st.Base.Term, st.Last)
	case "entries":
		var lo, hi, maxBytes uint64 = 0, 0, 1 << 20
		d.ScanArgs(t, "lo", &lo)
		d.ScanArgs(t, "hi", &hi)
		d.MaybeScanArgs(t, "max", &maxBytes)
		return show(log.Entries(lo, hi, maxBytes))
	}
	d.Fatalf(t, "unknown command %s", d.Cmd)
	return ""
}

// appendGroup reads lines "index/term data" and the arguments sync, hard, trim
// and base.
func appendGroup(t *testing.T, log raftstore.LogStore, d *datadriven.TestData) string {
	var g raftstore.LogGroup
	if d.HasArg("base") {
		g.Base = new(raftstore.LogPosition)
		d.ScanArgs(t, "base", &g.Base.Index, &g.Base.Term)
	}
	if d.HasArg("trim") {
		g.Trim = new(raftstore.LogPosition)
		d.ScanArgs(t, "trim", &g.Trim.Index, &g.Trim.Term)
	}
	if d.HasArg("hard") {
		g.Hard = new(raftstore.HardState)
		d.ScanArgs(t, "hard", &g.Hard.Term, &g.Hard.Vote, &g.Hard.Commit)
	}
	for line := range strings.Lines(d.Input) {
		var e raftstore.LogEntry
		var data string
		if _, err := fmt.Sscanf(line, "%d/%d %s", &e.Index, &e.Term, &data); err != nil {
			d.Fatalf(t, "line %q: %v", line, err)
		}
		e.Data = []byte(data)
		g.Entries = append(g.Entries, e)
	}
	if err := log.Append(g, d.HasArg("sync")); err != nil {
		return err.Error() + "\n"
	}
	return ""
}

func show(entries []raftstore.LogEntry, err error) string {
	var b strings.Builder
	for _, e := range entries {
		fmt.Fprintf(&b, "%d/%d %s\n", e.Index, e.Term, e.Data)
	}
	if err != nil {
		fmt.Fprintf(&b, "%v (corrupt: %v)\n", err, errors.Is(err, raftstore.ErrCorrupt))
	}
	return b.String()
}

// One operation fails and all later ones would succeed. The store must not write any more, since
// there may be a gap before the new data.
func TestAFailingDiskEndsTheStoreAndNotTheProcess(t *testing.T) {
	t.Parallel()
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENOSPC} {
		for _, kind := range []raftsim.OpKind{raftsim.OpCreate, raftsim.OpWrite, raftsim.OpSync, raftsim.OpSyncDir, raftsim.OpRename} {
			t.Run(errno.Error()+"/"+string(kind), func(t *testing.T) {
				reached := 0
				for after := 0; failOnce(t, raftsim.Fault{Kind: kind, After: after, Times: 1, Err: errno}); after += 1 + after/8 {
					reached++
				}
				t.Logf("failed at %d different operations", reached)
				if reached == 0 {
					t.Errorf("the store has no %s", kind)
				}
			})
		}
	}
}

// failOnce appends to a store until the fault hits. It returns false if it does not.
func failOnce(t *testing.T, f raftsim.Fault) (hit bool) {
	t.Helper()
	open := opener(200 << 10)
	d := raftsim.NewDisk()
	d.Inject(f)
	store, err := open(d)
	if err != nil {
		if !errors.Is(err, f.Err) {
			t.Fatalf("open with %+v: %v, want its error", f, err)
		}
		d.Crash(0, nil)
		if store, err = open(d); err != nil {
			t.Fatalf("open after a failure in open with %+v: %v", f, err)
		}
		mustClose(t, store)
		return true
	}
	rec, err := logcheck.RecordLog(store)
	if err != nil {
		t.Fatal(err)
	}
	fill(rec, func(e error) bool { err = e; return e == nil })
	before := rec.Mark()
	if err == nil {
		// The fault may have hit an operation whose error does not matter, or none.
		err = rec.Append(raftstore.LogGroup{Hard: &raftstore.HardState{Term: 99}}, true)
	}
	if err != nil {
		if !errors.Is(err, f.Err) {
			t.Fatalf("append with %+v: %v, want its error", f, err)
		}
		if again := rec.Append(raftstore.LogGroup{Hard: &raftstore.HardState{Term: 100}}, true); !errors.Is(again, f.Err) {
			t.Fatalf("append after a failure with %+v: %v, want the same", f, again)
		}
	}
	_ = store.Close() // fails if the disk did
	d.Crash(0, nil)
	survivor, errOpen := open(d)
	if errOpen != nil {
		t.Fatalf("open after %+v: %v", f, errOpen)
	}
	defer survivor.Close()
	if err := rec.CheckSurvivor(survivor, before, rec.Mark()); err != nil {
		t.Fatalf("after %+v: %v", f, err)
	}
	return err != nil
}

// fill appends and trims in several segments until done returns false.
func fill(log raftstore.LogStore, done func(error) bool) {
	for i := range uint64(40) {
		g := raftstore.LogGroup{
			Entries: []raftstore.LogEntry{{Index: i + 1, Term: 1, Data: make([]byte, 64<<10)}},
			Hard:    &raftstore.HardState{Term: i + 1},
		}
		if i%8 == 7 {
			g.Trim = &raftstore.LogPosition{Index: i - 3, Term: 1}
		}
		if !done(log.Append(g, i%3 != 0)) {
			return
		}
	}
}

func TestNothingIsWrittenAfterAFailedSync(t *testing.T) {
	d := raftsim.NewDisk()
	store := mustOpen(t, 200<<10, d)
	fill(store, func(err error) bool { return err == nil })
	var ops atomic.Int64
	d.Inject(raftsim.Fault{Kind: raftsim.OpSync, Times: 1, Err: syscall.EIO})
	if err := store.Append(raftstore.LogGroup{Hard: &raftstore.HardState{Term: 2}}, true); !errors.Is(err, syscall.EIO) {
		t.Errorf("append on a failing disk: %v, want EIO", err)
	}
	d.Watch(func(op raftsim.Op) {
		ops.Add(1)
		t.Logf("%+v", op)
	})
	fill(store, func(error) bool { return true })
	_ = store.Close() // returns the same error
	if n := ops.Load(); n != 0 {
		t.Errorf("%d operations changed the disk after its failure, want none", n)
	}
}

// The test changes each byte of the newest segment. Open must return an error, and never open a
// log without the damaged record. The only exception is the last group of a store that was not
// closed, which looks like an interrupted write.
func TestAForgedRecordIsRefused(t *testing.T) {
	for _, closed := range []bool{false, true} {
		d := raftsim.NewDisk()
		rec, last := writeGroups(t, d)
		if closed {
			if err := rec.Close(); err != nil {
				t.Fatal(err)
			}
		} else {
			d = raftsim.AfterCrash(0, nil, d)[0]
		}
		end := rec.Mark()
		name, content := newestSegment(t, d)
		refused, tail := 0, 0
		for at := range content {
			forged := raftsim.AfterCrash(0, nil, d)[0]
			overwrite(t, forged, name, at, content[at]^0x10)
			log, err := opener(8 << 10)(forged)
			if err != nil {
				if !errors.Is(err, raftstore.ErrCorrupt) {
					t.Errorf("closed %v, byte %d: refused with %v, want ErrCorrupt", closed, at, err)
				}
				refused++
				continue
			}
			if err := rec.CheckSurvivor(log, end, end); err != nil {
				tail++
				if !closed {
					err = rec.CheckSurvivor(log, last, end)
				}
				if err != nil {
					t.Errorf("closed %v, byte %d of %d: %v", closed, at, len(content), err)
				}
			}
			mustClose(t, log)
		}
		t.Logf("closed %v: of %d forgeries %d were refused, %d took the last group", closed, len(content), refused, tail)
		if refused < len(content)/2 {
			t.Errorf("closed %v: of %d forgeries only %d were refused", closed, len(content), refused)
		}
	}
}

// writeGroups appends 8 groups. last is the mark before the last one.
func writeGroups(t *testing.T, d *raftsim.Disk) (rec *logcheck.LogRecorder, last logcheck.LogMark) {
	t.Helper()
	rec, err := logcheck.RecordLog(mustOpen(t, 8<<10, d))
	if err != nil {
		t.Fatal(err)
	}
	for i := range uint64(8) {
		last = rec.Mark()
		err := rec.Append(raftstore.LogGroup{
			Entries: []raftstore.LogEntry{{Index: i + 1, Term: 1, Data: bytes.Repeat([]byte{byte(i) + 1}, 20)}},
			Hard:    &raftstore.HardState{Term: 1, Commit: i},
		}, true)
		if err != nil {
			t.Fatal(err)
		}
	}
	return rec, last
}

// newestSegment returns the name and the content of the last segment, without the zeros at its end.
func newestSegment(t *testing.T, d *raftsim.Disk) (name string, content []byte) {
	t.Helper()
	names, err := d.FS().List("log")
	if err != nil {
		t.Fatal(err)
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".seg") })
	name = "log/" + slices.Max(names)
	content, err = d.FS().ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return name, bytes.TrimRight(content, "\x00")
}

func overwrite(t *testing.T, d *raftsim.Disk, name string, at int, b byte) {
	t.Helper()
	f, err := d.FS().OpenReadWrite(name)
	if err == nil {
		_, err = f.WriteAt([]byte{b}, int64(at))
		err = errors.Join(err, f.Sync(), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}
