package unit_test

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/strakeproject/strake/unit"
)

const player = "[Container]\nImage=player\nVolume=rows:/rows\nVolume=/mnt/media:/media\nVolume=/var/log/player:/log\n[X-Fleet]\n"

func TestTheOptionsOfBackups(t *testing.T) {
	for options, want := range map[string]string{
		"":                          `^media: false false, log: false, rows: false`,
		"Backup=all":                `^media: true false, log: false, rows: false`,
		"Backup=/var/log/player/":   `^media: false false, log: true, rows: false`,
		"Backup=all\nNoBackup=/mnt": `^media: true true, log: false, rows: false`,
		"Copies=0":                  `^media: false true, log: false, rows: true`,
		"Copies=0\nGlobal=yes":      `rows: true \[\] <nil>`,
		"Copies=1":                  `^media: true false`,
		"NoBackup=/mnt/meida":       `NoBackup has no effect: the unit has no writable mount of /mnt/meida`,
		"NoBackup=/mnt/media/cache": `NoBackup has no effect`,
		"Backup=yes":                `line 7: Backup "yes" is not the absolute path`,
		"NoBackup=./media":          `line 7: NoBackup "./media" is not the absolute path`,
		"Backup=/":                  `line 7: Backup "/" is not the absolute path`,
		"Pool=yes":                  `line 7: Pool "yes" is neither auto nor no`,
		"Copies=2\nPool=no":         `line 8: Pool contradicts Copies=2`,
		"Copies=0\nPool=auto":       `line 8: Pool contradicts Copies=0`,
		"Copies=0\nBackup=all":      `line 8: Backup contradicts Copies=0`,
		"Copies=1\nNoBackup=/mnt":   `line 8: NoBackup contradicts Copies=1`,
		"Copies=0\nFailover=1min":   `line 8: Failover needs Copies=2`,
	} {
		o, warnings, err := serviceOptions(t, "player.container", player+options)
		got := fmt.Sprintf("media: %v %v, log: %v, rows: %v %v %v",
			o.AsksFor("/mnt/media"), o.LeavesOut("/mnt/media"), o.AsksFor("/var/log/player"), o.LeavesOut("rows"), warnings, err)
		if !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%q: got %s, want %s", options, got, want)
		}
	}
}

func TestTheOptionsOfBackupsNeedTheirLevel(t *testing.T) {
	for options, isNew := range map[string]bool{"Pin=no": false, "Copies=1": true, "Copies=0": true, "Pool=auto": true, "Backup=all": true, "NoBackup=/mnt": true} {
		f, err := unit.Parse([]byte(player + options))
		if err != nil {
			t.Fatal(err)
		}
		if before, now := unit.CheckLevel(f, 6), unit.CheckLevel(f, 7); (before != nil) != isNew || now != nil {
			t.Errorf("%q: got %v at level 6 and %v at level 7, want a new option: %v", options, before, now, isNew)
		}
	}
}

func TestAVolumeOnADeviceIsKnownByItsFile(t *testing.T) {
	f, err := unit.Parse([]byte("[Container]\nImage=db\nVolume=disk.volume:/a\nVolume=rows:/b\n"))
	if err == nil {
		f, err = f.WithFiles(map[string]string{"disk.volume": "[Volume]\nDevice=/dev/sdb\nType=ext4\n"})
	}
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, v := range unit.ProfileOf("db.container", f).Volumes {
		got = append(got, fmt.Sprint(v.Name, " ", unit.IsOnDevice("db.container", f, v)))
	}
	if want := "[systemd-disk true rows false]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}
