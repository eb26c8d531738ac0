package quadlet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/internal/container/infolder"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/images"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// A unit does not say who has checked out its folder, so that all checkouts give the same unit. On Docker, that login
// often has the number of the image's user, which can then write its mounts. So here that user gets the files.

// userOfService returns the user of a Compose service that mounts files of its folder, or the zero value for root.
func userOfService(ctx context.Context, b unpacked, pinned map[string]string) (bundlefile.Owner, error) {
	p := b.Parts[0]
	isShipped := func(m podman.Mount) bool { return podman.IsRelative(m.Source) }
	name := imageNameOf(b.Bundle, p)
	if !p.IsComposeService() || name == "" || !slices.ContainsFunc(b.Mounts(p), isShipped) {
		return bundlefile.Owner{}, nil
	}
	image, err := images.Inspect(ctx, cmp.Or(pinned[name], name))
	if err != nil || image.ID == "" {
		return bundlefile.Owner{}, err
	}
	user, group, _ := strings.Cut(cmp.Or(p.Get("User"), image.User), ":")
	gid, _ := strconv.Atoi(group) // the files need no named group
	if uid, err := strconv.Atoi(user); err == nil {
		return bundlefile.Owner{UID: uid, GID: gid}, nil
	}
	if user == "" || user == "root" || os.Geteuid() != 0 {
		return bundlefile.Owner{}, nil
	}
	passwd, err := readPasswd(ctx, image.ID)
	if err != nil {
		return bundlefile.Owner{}, fmt.Errorf("find the user %s in the image %s: %w", user, name, err)
	}
	return findInPasswd(passwd, user), nil
}

// readPasswd returns no text for an image without /etc/passwd.
func readPasswd(ctx context.Context, id string) (text []byte, err error) {
	dir, err := command.Output(ctx, podmanhost.Timeout, "podman", "image", "mount", "--", id)
	if err != nil {
		return nil, err
	}
	defer func() {
		_, unmounted := command.Output(context.WithoutCancel(ctx), podmanhost.Timeout, "podman", "image", "unmount", "--", id)
		err = errors.Join(err, unmounted)
	}()
	root, err := os.OpenRoot(strings.TrimSpace(string(dir)))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	if info, err := root.Lstat("etc/passwd"); err != nil || !info.Mode().IsRegular() {
		return nil, nil //nolint:nilerr // a link may lead anywhere, and Podman reports an unknown user
	}
	return infolder.Read(root.FS(), "etc/passwd")
}

// findInPasswd returns the zero value for an unknown user.
func findInPasswd(passwd []byte, user string) bundlefile.Owner {
	for line := range strings.Lines(string(passwd)) {
		var o bundlefile.Owner
		fields := strings.SplitN(line, ":", 3)
		if len(fields) < 3 || fields[0] != user {
			continue
		}
		if _, err := fmt.Sscanf(fields[2], "%d:%d", &o.UID, &o.GID); err == nil {
			return o
		}
	}
	return bundlefile.Owner{}
}
