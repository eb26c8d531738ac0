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
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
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
func deployStackThrice(w *fakecluster.World) {
	w.Helper()
	w.FolderName = "prod"
	w.Deploy(stack("/cache1", "/good"))
	w.Deploy(stack("/cache2", "/good"))
	w.Deploy(stack("/cache2", "/bad"))
}

// lastReleaseOf waits a minute, and returns a text such as "4 rollback succeeded".
func lastReleaseOf(w *fakecluster.World, application record.ApplicationName) string {
	w.Helper()
	time.Sleep(time.Minute)
	all, err := w.Client.Releases(w.Context(), application)
	w.OK(err)
	last := all.Present()
	return fmt.Sprint(last.Number, " ", last.Cause, " ", last.State)
}

func TestAnUndoOfManyUnitsTakesBackOneRelease(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		deployStackThrice(w)
		starts := w.StartsOf("cache.service")
		w.OK(w.UndoRollouts("cache.service", "web.service"))
		w.Want(w.Programs(stackUnits...), "/cache2 /good /good")
		w.Want(w.StartsOf("cache.service")-starts, "0")

		begun, skipped, err := deploy.UndoRollouts(w.Context(), w.Client, stackUnits)
		w.OK(err)
		if len(begun) > 0 || len(skipped) != 3 || !errors.Is(skipped[0], deploy.ErrUndone) {
			w.Errorf("a second undo begins %v and skips %v, want three times ErrUndone", begun, skipped)
		}
		w.Want(lastReleaseOf(w, "prod"), "4 rollback succeeded")
		w.Want(w.Programs(stackUnits...), "/cache2 /good /good")
	})
}

func TestThePlanOfAnUndoSaysWhatElseGoesBack(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		deployStackThrice(w)
		for name, want := range map[string]string{
			"web.service":     `2 \[load nightly.service replace web.service\]`,
			"nightly.service": `2 \[load nightly.service replace web.service\]`,
			"cache.service":   `1 \[load nightly.service replace cache.service replace web.service\]`,
		} {
			undo, err := deploy.NewUndo(w.Context(), w.Client, []string{name})
			w.OK(err)
			w.Want(fmt.Sprint(undo.Plans[0].Rollback.Release.Like, undo.Plans[0].Changes), want)
		}
		w.Want(lastReleaseOf(w, "prod"), "3 apply succeeded")
	})
}

func TestAClientThatUndoesUnitByUnitGoesBackOnce(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		deployStackThrice(w)
		result, err := w.Client.Undo(w.Context(), "web.service", record.UndoRequest{})
		w.OK(err)
		w.Want(result.Plan.Steps, ".*load nightly.service.*replace web.service.*")
		w.OK(deploy.WaitForRollouts(w.Context(), w.Client, []string{"web.service"}, deploy.WaitOptions{}))
		w.Want(w.Programs("web.service"), "/good")
		for _, name := range stackUnits {
			result, err := w.Client.Undo(w.Context(), name, record.UndoRequest{})
			w.OK(err)
			w.Want(result.IsRepeated, "true")
		}
		w.Want(lastReleaseOf(w, "prod"), "4 rollback succeeded")
		w.Want(w.Programs(stackUnits...), "/cache2 /good /good")
	})
}

func TestAnUndoAfterAFailedReleaseGoesNoFurther(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		deployStackThrice(w)
		_, err := w.Apply(fakecluster.Files(stack("/cache2", "/worse\n[X-Model]\nFault=exit")), deploy.PlanOptions{})
		w.Want(err, ".*web.service.*exit-code.*")
		w.OK(w.UndoRollouts(stackUnits...))
		w.Want(lastReleaseOf(w, "prod"), "5 failure succeeded")
		w.Want(w.Programs(stackUnits...), "/cache2 /bad /bad")
	})
}

func TestAnUndoEndsTheRolloutOfASingleUnitOfAnApplication(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		deployStackThrice(w)
		w.OK(w.Registry.RollOut(w.Context(), "web.service", w.Parse("[Service]\nExecStart=/hangs\n[X-Model]\nFault=hang\n")))
		time.Sleep(5 * time.Second)
		w.OK(w.UndoRollouts("web.service"))
		w.Want(w.Programs(stackUnits...), "/cache2 /bad /bad")
	})
}

func TestAnUndoRefusesADowngradeUnlessItIsAccepted(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.FolderName = "shop"
		for _, image := range []string{"postgres16", "postgres17"} {
			w.Deploy("-- db.container --\n[Container]\nImage=" + image + "\nVolume=rows:/rows\n")
		}
		_, _, errLibrary := deploy.UndoRollouts(w.Context(), w.Client, []string{fakecluster.DB})
		_, errRoute := w.Client.Undo(w.Context(), fakecluster.DB, record.UndoRequest{})
		if !errors.Is(errLibrary, record.ErrDowngrade) || !errors.Is(errRoute, record.ErrDowngrade) {
			w.Errorf("got %v and %v, want ErrDowngrade", errLibrary, errRoute)
		}
		w.Want(lastReleaseOf(w, "shop"), "2 apply succeeded")

		undo, err := deploy.NewUndo(w.Context(), w.Client, []string{fakecluster.DB})
		w.OK(err)
		undo.Plans[0].Rollback.AcceptDowngrades = true
		_, _, err = undo.Begin(w.Context(), w.Client)
		w.OK(err)
		w.Want(lastReleaseOf(w, "shop")+" "+w.ImagesOf("db"), "3 rollback succeeded postgres16-v1")
	})
}

// forgetReleases leaves the records as version 0.4.0 has written them: no history, and no point that names a release.
func forgetReleases(w *fakecluster.World) {
	w.Helper()
	_, err := w.Store.Delete(w.Context(), recordstore.DefaultPrefix+"applications", kv.DeleteOptions{Recursive: true})
	w.OK(err)
	groups, _ := w.Store.Get(w.Context(), recordstore.DefaultPrefix+"groups", kv.GetOptions{})
	ofRelease := regexp.MustCompile(`(,"application":"\w+")?,"(release|by)":\d+`)
	for _, n := range groups.Node.Nodes {
		_, err := w.Store.Set(w.Context(), n.Key, ofRelease.ReplaceAllString(n.Value, ""), kv.SetOptions{})
		w.OK(err)
	}
}

func TestARolloutFromBeforeTheReleasesIsUndoneOnce(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.GuardData()
		deployStackThrice(w)
		forgetReleases(w)
		for range 2 {
			time.Sleep(time.Minute)
			w.OK(w.UndoRollouts("web.service"))
			w.Want(w.Programs("cache.service", "web.service"), "/cache2 /good")
		}
	})
}

func TestAStaleOrRepeatedUndoOfASingleUnitDoesNoHarm(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Deploy(stack("/cache", "/good"))
		w.Deploy(stack("/cache", "/bad"))
		seen, err := w.Client.Rollout(w.Context(), "web.service")
		w.OK(err)
		q := record.UndoRequest{Hash: seen.Hash}
		for _, pause := range []time.Duration{0, time.Minute, time.Minute} {
			_, err := w.Client.Undo(w.Context(), "web.service", q)
			w.OK(err)
			time.Sleep(pause)
		}
		w.Want(w.Programs("web.service"), "/good")

		w.Deploy(stack("/cache", "/mended"))
		_, err = w.Client.Undo(w.Context(), "web.service", q)
		w.Want(err, ".*409.*has got a later file.*")
		time.Sleep(time.Minute)
		w.Want(w.Programs("web.service"), "/mended")
	})
}
