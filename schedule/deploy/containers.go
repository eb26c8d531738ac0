package deploy

import (
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// closeStore is the default of Store=.
func closeStore(next, stored record.Unit) safeDefault {
	if next.Options.Store != unit.StoreUnstated {
		return safeDefault{}
	}
	d := safeDefault{value: "no", cause: "Network"}
	if stored.Options.Store != unit.StoreClosed {
		d.note = "its containers can no longer use the store at 127.0.0.1: if they need it, add Store=yes to [X-Fleet]"
	}
	return d
}

// useImageCheck is the default of ImageCheck=. A Compose service needs none, because a plan looks at its image.
// Neither does an image of the machines, whose format the user has chosen.
func useImageCheck(next, _ record.Unit) safeDefault {
	suffix := unit.Name(next.Name).Suffix()
	isPulled := func(use unit.ImageUse) bool { return !strings.HasPrefix(use.Name, "localhost/") }
	switch {
	case suffix != ".container" && suffix != ".pod", next.Profile.Compose.IsSet(), next.Profile.Job:
		return safeDefault{}
	case next.File.Value("Container", "HealthCmd") != "", !slices.ContainsFunc(next.Profile.Images, isPulled):
		return safeDefault{}
	}
	return safeDefault{value: "yes"}
}
