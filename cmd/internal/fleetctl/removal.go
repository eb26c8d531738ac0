package fleetctl

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

// destroyWithData lists what goes, asks, and waits until the machines have deleted it.
func (c *applicationDestroyCmd) destroyWithData(ctx context.Context, a *app) error {
	plan, err := deploy.NewRemovalPlan(ctx, a.api, c.Name)
	if err != nil {
		return withoutStatus(err)
	}
	a.printRemoval(ctx, plan)
	if c.DryRun {
		return nil
	}
	if err := a.ask(ctx, c.Yes || plan.IsEmpty()); err != nil {
		return err
	}
	report, last := a.reporter(ctx), time.Now()
	down, err := plan.Apply(ctx, a.api, deploy.WaitOptions{Report: func(e deploy.Event) {
		report(e)
		if e.Deleting != nil && time.Since(last) > 10*time.Second {
			last = time.Now()
			a.progress("Deleting the files on " + strings.Join(e.Deleting, ", "))
		}
	}})
	for _, name := range down {
		a.note("WARNING: %s is down. It deletes its part if it returns within 30 days. After that, run the command again.", name)
	}
	if err != nil {
		return a.failEach(ctx, "Error deleting the application", withoutStatus(err))
	}
	if !plan.IsEmpty() {
		a.say("Application %s is deleted", c.Name)
	}
	for _, item := range plan.Items {
		if item.Stays == "" && !item.Backup.IsZero() {
			a.say("Its backups stay. To get the files of a volume: fleetctl volume restore %s --to DIR", item.Name)
			break
		}
	}
	return nil
}

func (a *app) printRemoval(ctx context.Context, p *deploy.RemovalPlan) {
	if p.IsEmpty() {
		a.say("Nothing to delete")
		return
	}
	a.say("This DELETES %s with its data, for good. Only backups stay.", p.Application)
	if p.Units != nil {
		a.say("  destroy %s", strings.Join(p.Units, ", "))
	}
	for _, item := range p.Items {
		if size, isKnown := p.Sizes[item.Place]; item.Kind == record.RemnantOldCopy && isKnown && size == 0 { // a move in the pool leaves only a record
			continue
		}
		if item.Stays == "" {
			a.say("  delete %s%s", a.describeRemnant(ctx, item), detailsOf(item, p.Sizes))
		}
	}
	if p.Releases > 0 {
		a.say("  delete its releases")
	}
	for _, item := range p.Items {
		if item.Stays != "" {
			a.say("  keep %s: %s", a.describeRemnant(ctx, item), whyItStays(item))
		}
	}
}

func (a *app) describeRemnant(ctx context.Context, item record.Remnant) string {
	noun, hasOwnWords := map[record.RemnantKind]string{
		record.RemnantCopy:    "the copy of",
		record.RemnantOldCopy: "the old copy of",
		record.RemnantFormer:  "the former files of",
		record.RemnantKept:    "the kept data",
		record.RemnantPoint:   "the recovery point",
	}[item.Kind]
	if !hasOwnWords {
		noun = "the " + string(item.Kind)
	}
	if item.Place.Machine == "" {
		return noun + " " + item.Name
	}
	return fmt.Sprintf("%s %s on %s", noun, item.Name, a.nameColumn(ctx, item.Place.Machine))
}

// detailsOf returns a text such as " (39.5 MiB, no backup)", or "".
func detailsOf(item record.Remnant, sizes record.Sizes) string {
	if item.Place.Machine == "" {
		return ""
	}
	text := sizeColumn(sizes, item.Place)
	if text == "" {
		text = "size unknown"
	}
	switch {
	case item.Kind != record.RemnantVolume:
	case item.Backup.IsZero():
		text += ", NO BACKUP"
	default:
		text += ", last backup " + localTime(item.Backup)
	}
	return " (" + text + ")"
}

func whyItStays(item record.Remnant) string {
	switch item.Stays {
	case record.StaysInUse:
		return item.User + " uses it"
	case record.StaysExternal:
		return "it is external"
	case record.StaysHostPath:
		return "it is a path of the machine"
	case record.StaysForeign:
		return "it belongs to Docker, or is on a device or a server"
	case record.StaysMixed:
		return "it also has a volume that stays"
	}
	return string(item.Stays)
}
