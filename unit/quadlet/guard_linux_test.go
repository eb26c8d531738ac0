package quadlet

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// guardedService stands in for systemd.
type guardedService struct {
	unit.Runner
	file *unit.File
	line string
}

func (s *guardedService) File(string) *unit.File     { return s.file }
func (s *guardedService) Precondition(string) string { return s.line }

func (s *guardedService) SetPrecondition(_ context.Context, _, line string) error {
	s.line = line
	return nil
}

func (s *guardedService) starts() bool {
	_, line, _ := strings.Cut(s.line, "=+")
	argv := podman.Words(strings.NewReplacer("%%", "%", "$$", "$").Replace(line))
	return len(argv) == 0 || exec.Command(argv[0], argv[1:]...).Run() == nil
}

func TestAStartNeedsTheFilesOfTheLastLook(t *testing.T) {
	const mountsItsDisk = "ExecStartPre=/bin/mount /srv"
	keep := func(string) error { return nil }
	replace := func(path string) error { return errors.Join(os.Rename(path, path+".old"), os.Mkdir(path, 0o700)) }
	for name, c := range map[string]struct {
		setting string
		isFile  bool
		isWrong bool
		change  func(path string) error
		starts  bool
	}{
		"new files inside":           {change: func(path string) error { return os.WriteFile(path+"/row", nil, 0o600) }, starts: true},
		"removed":                    {change: os.Remove},
		"replaced":                   {change: replace},
		"a single file is edited":    {isFile: true, change: func(path string) error { return errors.Join(os.Remove(path), os.WriteFile(path, nil, 0o600)) }, starts: true},
		"a single file is removed":   {isFile: true, change: os.Remove},
		"wrong, and then replaced":   {isWrong: true, change: replace},
		"the start mounts the disk":  {setting: mountsItsDisk, isWrong: true, change: replace, starts: true},
		"the start mounts no disk":   {setting: mountsItsDisk, isWrong: true, change: keep},
		"the service has other root": {setting: "RootDirectory=/jail", change: replace, starts: true},
	} {
		t.Run(name, func(t *testing.T) {
			path := t.TempDir() + `/it's "100%" $HOME`
			f, err := unit.Parse([]byte("[Service]\nExecStart=/db\n" + c.setting + "\n"))
			if c.isFile {
				err = errors.Join(err, os.WriteFile(path, nil, 0o600))
			} else {
				err = errors.Join(err, os.Mkdir(path, 0o700))
			}
			if err != nil {
				t.Fatal(err)
			}
			service := &guardedService{file: f}
			r := &Runner{runner: service}
			isRight := func(unit.Volume) bool { return !c.isWrong }
			err = r.GuardVolumes(t.Context(), unit.Unit{Name: "db.service", File: f}, []unit.Volume{{Name: path}}, isRight)
			if err := errors.Join(err, c.change(path)); err != nil {
				t.Fatal(err)
			}
			if got := service.starts(); got != c.starts {
				t.Errorf("starts: got %v, want %v, with %s", got, c.starts, service.line)
			}
			if got, want := strings.HasPrefix(service.line, "ExecStartPre="), c.setting == mountsItsDisk; got != want {
				t.Errorf("the check comes after the other commands: got %v, want %v", got, want)
			}
		})
	}
}
