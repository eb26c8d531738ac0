package deploy_test

import (
	"errors"
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

var stackUnits = []string{"cache.service", "nightly.service", "web.service"}

// stack returns a cache, and a web server with the job of a timer. The arguments are their programs.
func stack(cache, code string) string {
	return "-- cache.service --\n[Service]\nExecStart=" + cache + "\n" +
		"-- web.service --\n[Service]\nExecStart=" + code + "\n" +
		"-- nightly.service --\n[Service]\nType=oneshot\nExecStart=" + code + "\n" +
		"-- nightly.timer --\n[Timer]\nOnCalendar=daily\n[X-Model]\nLoads=nightly.service\n"
}

// deployStackThrice changes the cache, and then only the code.
func (w *world) deployStackThrice() {
	w.Helper()
	w.folderName = "prod"
	w.deploy(stack("/cache1", "/good"))
	w.deploy(stack("/cache2", "/good"))
	w.deploy(stack("/cache2", "/bad"))
}

// lastReleaseOf waits a minute, and returns a text such as "4 rollback succeeded".
func (w *world) lastReleaseOf(application record.ApplicationName) string {
	w.Helper()
	time.Sleep(time.Minute)
	all, err := w.client.Releases(w.Context(), application)
	w.ok(err)
	last := all.Present()
	return fmt.Sprint(last.Number, " ", last.Cause, " ", last.State)
}

func TestAnUndoOfManyUnitsTakesBackOneRelease(t *testing.T) {
	simulate(t, func(w *world) {
		w.deployStackThrice()
		starts := w.startsOf("cache.service")
		w.ok(w.undoRollouts("cache.service", "web.service"))
		w.want(w.programs(stackUnits...), "/cache2 /good /good")
		w.want(w.startsOf("cache.service")-starts, "0")

		begun, skipped, err := deploy.UndoRollouts(w.Context(), w.client, stackUnits)
		w.ok(err)
		if len(begun) > 0 || len(skipped) != 3 || !errors.Is(skipped[0], deploy.ErrUndone) {
			w.Errorf("a second undo begins %v and skips %v, want three times ErrUndone", begun, skipped)
		}
		w.want(w.lastReleaseOf("prod"), "4 rollback succeeded")
		w.want(w.programs(stackUnits...), "/cache2 /good /good")
	})
}

func TestThePlanOfAnUndoSaysWhatElseGoesBack(t *testing.T) {
	simulate(t, func(w *world) {
		w.deployStackThrice()
		for name, want := range map[string]string{
			"web.service":     `2 \[load nightly.service replace web.service\]`,
			"nightly.service": `2 \[load nightly.service replace web.service\]`,
			"cache.service":   `1 \[load nightly.service replace cache.service replace web.service\]`,
		} {
			undo, err := deploy.NewUndo(w.Context(), w.client, []string{name})
			w.ok(err)
			w.want(fmt.Sprint(undo.Plans[0].Rollback.Release.Like, undo.Plans[0].Changes), want)
		}
		w.want(w.lastReleaseOf("prod"), "3 apply succeeded")
	})
}

func TestAClientThatUndoesUnitByUnitGoesBackOnce(t *testing.T) {
	simulate(t, func(w *world) {
		w.deployStackThrice()
		result, err := w.client.Undo(w.Context(), "web.service", record.UndoRequest{})
		w.ok(err)
		w.want(result.Plan.Steps, ".*load nightly.service.*replace web.service.*")
		w.ok(deploy.WaitForRollouts(w.Context(), w.client, []string{"web.service"}, deploy.WaitOptions{}))
		w.want(w.programs("web.service"), "/good")
		for _, name := range stackUnits {
			result, err := w.client.Undo(w.Context(), name, record.UndoRequest{})
			w.ok(err)
			w.want(result.IsRepeated, "true")
		}
		w.want(w.lastReleaseOf("prod"), "4 rollback succeeded")
		w.want(w.programs(stackUnits...), "/cache2 /good /good")
	})
}

func TestAnUndoAfterAFailedReleaseGoesNoFurther(t *testing.T) {
	simulate(t, func(w *world) {
		w.deployStackThrice()
		_, err := w.apply(files(stack("/cache2", "/worse\n[X-Model]\nFault=exit")), deploy.PlanOptions{})
		w.want(err, ".*web.service.*exit-code.*")
		w.ok(w.undoRollouts(stackUnits...))
		w.want(w.lastReleaseOf("prod"), "5 failure succeeded")
		w.want(w.programs(stackUnits...), "/cache2 /bad /bad")
	})
}

func TestAnUndoEndsTheRolloutOfASingleUnitOfAnApplication(t *testing.T) {
	simulate(t, func(w *world) {
		w.deployStackThrice()
		w.ok(w.reg.RollOut(w.Context(), "web.service", w.parse("[Service]\nExecStart=/hangs\n[X-Model]\nFault=hang\n")))
		time.Sleep(5 * time.Second)
		w.ok(w.undoRollouts("web.service"))
		w.want(w.programs(stackUnits...), "/cache2 /bad /bad")
	})
}

func TestAnUndoRefusesADowngradeUnlessItIsAccepted(t *testing.T) {
	simulate(t, func(w *world) {
		w.folderName = "shop"
		for _, image := range []string{"postgres16", "postgres17"} {
			w.deploy("-- db.container --\n[Container]\nImage=" + image + "\nVolume=rows:/rows\n")
		}
		_, _, errLibrary := deploy.UndoRollouts(w.Context(), w.client, []string{db})
		_, errRoute := w.client.Undo(w.Context(), db, record.UndoRequest{})
		if !errors.Is(errLibrary, record.ErrDowngrade) || !errors.Is(errRoute, record.ErrDowngrade) {
			w.Errorf("got %v and %v, want ErrDowngrade", errLibrary, errRoute)
		}
		w.want(w.lastReleaseOf("shop"), "2 apply succeeded")

		undo, err := deploy.NewUndo(w.Context(), w.client, []string{db})
		w.ok(err)
		undo.Plans[0].Rollback.AcceptDowngrades = true
		_, _, err = undo.Begin(w.Context(), w.client)
		w.ok(err)
		w.want(w.lastReleaseOf("shop")+" "+w.imagesOf("db"), "3 rollback succeeded postgres16-v1")
	})
}

// forgetReleases leaves the records as version 0.4.0 has written them: no history, and no point that names a release.
func (w *world) forgetReleases() {
	w.Helper()
	_, err := w.store.Delete(w.Context(), recordstore.DefaultPrefix+"applications", kv.DeleteOptions{Recursive: true})
	w.ok(err)
	groups, _ := w.store.Get(w.Context(), recordstore.DefaultPrefix+"groups", kv.GetOptions{})
	ofRelease := regexp.MustCompile(`(,"application":"\w+")?,"(release|by)":\d+`)
	for _, n := range groups.Node.Nodes {
		_, err := w.store.Set(w.Context(), n.Key, ofRelease.ReplaceAllString(n.Value, ""), kv.SetOptions{})
		w.ok(err)
	}
}

func TestARolloutFromBeforeTheReleasesIsUndoneOnce(t *testing.T) {
	simulate(t, func(w *world) {
		w.guardData()
		w.deployStackThrice()
		w.forgetReleases()
		for range 2 {
			time.Sleep(time.Minute)
			w.ok(w.undoRollouts("web.service"))
			w.want(w.programs("cache.service", "web.service"), "/cache2 /good")
		}
	})
}

func TestAStaleOrRepeatedUndoOfASingleUnitDoesNoHarm(t *testing.T) {
	simulate(t, func(w *world) {
		w.deploy(stack("/cache", "/good"))
		w.deploy(stack("/cache", "/bad"))
		seen, err := w.client.Rollout(w.Context(), "web.service")
		w.ok(err)
		q := record.UndoRequest{Hash: seen.Hash}
		for _, pause := range []time.Duration{0, time.Minute, time.Minute} {
			_, err := w.client.Undo(w.Context(), "web.service", q)
			w.ok(err)
			time.Sleep(pause)
		}
		w.want(w.programs("web.service"), "/good")

		w.deploy(stack("/cache", "/mended"))
		_, err = w.client.Undo(w.Context(), "web.service", q)
		w.want(err, ".*409.*has got a later file.*")
		time.Sleep(time.Minute)
		w.want(w.programs("web.service"), "/mended")
	})
}
