//go:build linux

package restic

import (
	"cmp"
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/host/command"
)

// This file has what the backups of volumes outside the pool need.

// withdrawnTag marks an empty backup whose only purpose is its replacesTag.
const withdrawnTag = "strake:withdrawn"

// bindScript gets pairs of paths, "--", and a command.
const bindScript = `while [ "$1" != -- ]; do mount --rbind -o ro "$1" "$2" || exit; shift 2; done; shift; exec "$@"`

// bindCommand returns the words that run a command with SaveOptions.Mounts. Only that command sees the mounts, so no
// crash leaves one behind, through which a cleanup would reach live data.
func bindCommand(dir string, mounts map[string]string) []string {
	if len(mounts) == 0 {
		return nil
	}
	argv := []string{"unshare", "--mount", "--propagation=slave", "sh", "-c", bindScript, "sh"}
	for _, name := range slices.Sorted(maps.Keys(mounts)) {
		argv = append(argv, mounts[name], filepath.Join(dir, name))
	}
	return append(argv, "--")
}

// measureWith is like measure, for a folder with SaveOptions.Mounts.
func measureWith(ctx context.Context, dir string, mounts map[string]string) (files, size int64, _ error) {
	files, size, err := measure(ctx, dir)
	for name, source := range mounts {
		if hidden, missing := os.Lstat(filepath.Join(dir, name)); missing == nil && hidden.Mode().IsRegular() {
			files--
		}
		moreFiles, moreSize, failed := measure(ctx, source)
		files += moreFiles
		size += moreSize
		err = cmp.Or(err, failed)
	}
	return files, size, err
}

// Withdraw takes a result of Save out of all lists, because its files have changed while they were read. It first
// adds a mark, which needs no exclusive lock and no right to delete. With mayDelete it then tries to delete the
// backup, so that plain restic does not find it, either. Thin deletes what is left.
func (r Repository) Withdraw(ctx context.Context, s Snapshot, mayDelete bool) error {
	tags := slices.DeleteFunc(slices.Clone(s.Tags), func(tag string) bool { return strings.HasPrefix(tag, replacesTag) })
	tags = append(tags, withdrawnTag, replacesTag+s.ID)
	var mark string
	stream := command.Stream{In: strings.NewReader("The files of backup " + s.ID + " have changed while they were read.\n")}
	stream.Out = &lineWriter{use: func(line string) { mark = cmp.Or(parseMessage(line).ID, mark) }}
	err := r.run(ctx, 2*reachLimit, stream, "backup", "--stdin", "--stdin-filename=withdrawn", "--json", hostFlag(s.History), "--tag="+strings.Join(tags, ","))
	if err != nil || !mayDelete {
		return err
	}
	for _, id := range []string{s.value(replacesTag), s.ID, mark} { // each one hides the one before it
		if id != "" && r.Forget(ctx, id) != nil {
			break
		}
	}
	return nil
}

// Part returns the backup of one folder at the top of s. Restore then puts only that folder into its target. The
// size of a part is unknown.
func (s Snapshot) Part(folder string) Snapshot {
	isAboutAll := func(tag string) bool { return strings.HasPrefix(tag, filesTag) || strings.HasPrefix(tag, bytesTag) }
	s.Tags = slices.DeleteFunc(slices.Clone(s.Tags), isAboutAll)
	s.Lacks = slices.DeleteFunc(slices.Clone(s.Lacks), func(name string) bool { return !strings.HasPrefix(name+"/", folder+"/") })
	s.Folder = folder
	return s
}
