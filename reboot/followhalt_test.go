package reboot_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot"
)

func TestAFollowerSeesAHaltAndItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), memory.New()
		t.Cleanup(func() { store.Close() })
		var got []string
		go func() {
			for h := range reboot.FollowHalt(ctx, store) {
				got = append(got, fmt.Sprint(h))
			}
		}()
		synctest.Wait()
		haltErr := reboot.HaltAll(ctx, store, reboot.Halt{Holder: "m1", Reason: "broken"})
		synctest.Wait()
		resumeErr := reboot.Resume(ctx, store)
		synctest.Wait()
		if want := []string{"<nil>", "m1: broken", "<nil>"}; haltErr != nil || resumeErr != nil || !slices.Equal(slices.Compact(got), want) {
			t.Errorf("got %q, %v and %v, want %q", got, haltErr, resumeErr, want)
		}
	})
}
