package recordstore_test

import (
	"testing"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

func TestEachReadGivesAnInstanceTheApplicationOfItsTemplate(t *testing.T) {
	const template, instance = "web@.service", "web@1.service"
	for _, c := range []struct{ ofTemplate, own, want string }{
		{"", "", ""},
		{"shop", "", "shop"},
		{"", "wiki", "wiki"},
		{"shop", "wiki", "wiki"},
	} {
		ctx, r := t.Context(), recordstore.New(openStore(t), recordstore.Config{})
		for name, application := range map[string]string{template: c.ofTemplate, instance: c.own} {
			ok(t, r.CreateUnit(ctx, name, parse(t, sleeper), record.Inactive))
			if application != "" {
				ok(t, r.SetApplication(ctx, name, application))
			}
		}
		cache, err := r.Follow(ctx, recordstore.Scope{})
		ok(t, err)
		cached, _ := cache.Unit(instance)
		cache.Close()
		list, err := r.Units(ctx)
		ok(t, err)
		overview, err := r.Overview(ctx)
		ok(t, err)
		single, err := r.Unit(ctx, instance)
		ok(t, err)
		for read, u := range map[string]record.Unit{"cache": cached, "list": list[1], "overview": overview.Units[0].Unit, "single unit": single} {
			if string(u.Application) != c.want || string(u.OwnApplication) != c.own {
				t.Errorf("%+v: the %s has %q, and as its own %q", c, read, u.Application, u.OwnApplication)
			}
		}
	}
}
