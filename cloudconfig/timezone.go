package cloudconfig

import (
	"errors"
	"regexp"
	"strings"
	"time"
)

var validTimezone = regexp.MustCompile(`^[A-Za-z][\w+-]*(/[\w+-]+)*$`)

func checkTimezone(name string) error {
	if !validTimezone.MatchString(name) {
		return errors.New("the value must be the name of a zone, such as Europe/Berlin")
	}
	return nil
}

func doubtTimezone(name string) string {
	if _, err := time.LoadLocation(name); err != nil && checkTimezone(name) == nil {
		return "this computer knows no such zone"
	}
	return ""
}

// timezone adds the files that timedatectl would write. They stay if the key goes.
func (p *planner) timezone() error {
	name := p.config.Timezone
	if name == "" {
		return nil
	}
	if err := checkTimezone(name); err != nil {
		return err
	}
	zone := "/usr/share/zoneinfo/" + name
	if data, _ := p.view.read(zone); !strings.HasPrefix(string(data), "TZif") {
		p.step(Step{Op: OpPlan, Target: "time zone", Problem: "the machine has no zone " + name + ": correct the name, or install tzdata"})
		return nil
	}
	p.addFile(desiredFile{path: "/etc/localtime", kind: link, link: ".." + zone, keep: true})
	if _, err := p.view.read("/etc/timezone"); err == nil { // Debian has the name there, too
		p.addFile(desiredFile{path: "/etc/timezone", kind: regular, file: File{Content: name + "\n", Mode: defaultMode}, keep: true})
	}
	return nil
}
