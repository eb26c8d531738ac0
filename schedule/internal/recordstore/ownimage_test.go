package recordstore_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

type fixedLevel int

func (l fixedLevel) Level() int { return int(l) }

var ownImage = unit.Image{IDs: map[string]string{"amd64": strings.Repeat("a", 64)}}

func TestALoadedNameGoesAWeekAfterItsLastUnit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), memory.New()
		defer store.Close()
		reg := recordstore.New(store, recordstore.Config{})
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		after := func(days time.Duration, want string) {
			t.Helper()
			time.Sleep(days * 24 * time.Hour)
			_, err := reg.Collect(ctx, nil)
			check(err)
			all, err := reg.LoadedImages(ctx)
			check(err)
			var names []string
			for _, l := range all {
				names = append(names, l.Name)
			}
			if got := strings.Join(names, " "); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		for _, name := range []string{"app:latest", "unused:latest"} {
			check(reg.SetLoadedImage(ctx, record.LoadedImage{Name: name, Image: ownImage, Time: time.Now()}))
		}
		f, err := unit.Parse([]byte("[Container]\nImage=localhost/app\n"))
		check(err)
		check(reg.CreateUnit(ctx, "app.container", f, record.Inactive))
		after(6, "app:latest unused:latest")
		after(30, "app:latest")
		check(reg.DestroyUnit(ctx, "app.container"))
		after(6, "app:latest")
		after(2, "")
	})
}

func TestAnOwnImageNeedsAValidID(t *testing.T) {
	for _, c := range []struct{ line, want string }{
		{"app amd64=" + ownImage.IDs["amd64"], "<nil>"},
		{"app amd64=abc", "is not NAME ARCHITECTURE=ID"},
		{"app", "is not NAME ARCHITECTURE=ID"},
	} {
		store := memory.New()
		defer store.Close()
		f, err := unit.Parse([]byte("[Container]\nImage=app\n[X-Images]\nOwn=" + c.line + "\n"))
		if err == nil {
			_, err = recordstore.New(store, recordstore.Config{}).Admit(t.Context(), "app.container", f, record.Inactive, "")
		}
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("Own=%s: got %v, want %s", c.line, err, c.want)
		}
	}
}
