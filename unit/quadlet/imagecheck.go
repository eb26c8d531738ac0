package quadlet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/images"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// ImageCheck returns the settings that a container must take from the check of its image, such as "HealthRetries=5".
// The defaulted keys count as missing in the unit. A name stands for its image in o.Images, if there is one. If the
// machine lacks the image, the error is a [*unit.LackError].
func (r plumbing) ImageCheck(ctx context.Context, u unit.Unit, o unit.SupplyOptions, defaulted []string) ([]string, error) {
	uses := unit.ProfileOf(u.Name, u.File).Images
	if len(uses) == 0 {
		return nil, nil
	}
	found, err := r.store.FindVersion(ctx, uses[0].Name, o.Images[uses[0].Name])
	if err != nil {
		return nil, err
	}
	return checkSettings(uncompleted(u), found, defaulted)
}

// withImageCheck returns the options of a container with the check of its image. An image that only the start will
// get cannot have one.
func (r *Runner) withImageCheck(ctx context.Context, b podman.Bundle, p podman.Part, pinned map[string]string) ([]podman.Option, error) {
	name := imageNameOf(b, p)
	if podman.Section(p.Name) != "Container" || name == "" || p.Get("HealthCmd") != "" {
		return p.Options, nil
	}
	found, err := r.store.Find(ctx, cmp.Or(pinned[name], name))
	if err != nil || found.ID == "" {
		return p.Options, err
	}
	settings, err := checkSettings(p, found, nil)
	p.AddSettings(settings)
	return p.Options, err
}

// checkSettings merges as Docker does: the image gives each field that the container lacks.
func checkSettings(p podman.Part, image images.Stored, defaulted []string) (settings []string, _ error) {
	check, err := image.ReadCheck()
	if err != nil {
		return nil, err
	}
	hasCommand := p.Get("HealthCmd") != ""
	hasTimes := slices.ContainsFunc(composefile.CheckTimes, func(key string) bool { return p.Get(key) != "" })
	hasFlag := slices.ContainsFunc(podman.Words(p.All("PodmanArgs")...), func(word string) bool {
		return strings.HasPrefix(word, "--health-") || word == "--no-healthcheck"
	})
	// A later Podman may read OCI's format, too, but the other machines need not have that version.
	isUsedByPodman := image.HealthCheck != nil && strings.HasPrefix(image.ManifestType, "application/vnd.docker.")
	switch {
	case hasFlag, p.Get("HealthCmd") == "none":
		return nil, nil
	case hasCommand:
	case len(check.Test) < 2, isUsedByPodman && !hasTimes:
		return nil, nil
	default:
		settings = append(settings, "HealthCmd="+escapeForSystemd(composefile.HealthCmd(check.Test)))
	}
	add := func(key string, value any, isSet bool) {
		text := fmt.Sprint(value)
		isLacking := p.Get(key) == "" || slices.Contains(defaulted, key)
		if isSet && isLacking && p.Get(key) != text {
			settings = append(settings, key+"="+text)
		}
	}
	add("HealthInterval", check.Interval, check.Interval > 0)
	add("HealthTimeout", check.Timeout, check.Timeout >= time.Second) // Podman refuses less
	add("HealthRetries", check.Retries, check.Retries > 0)
	add("HealthStartPeriod", check.StartPeriod, check.StartPeriod > 0)
	return settings, nil
}
