package recordstore

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// LoginSecret is the secret with the logins for all pulls, in the format of containers-auth.json(5).
const LoginSecret = "registry-auth"

// Login returns the value of LoginSecret, or nil.
func (r *Registry) Login(ctx context.Context) ([]byte, error) {
	if exists, err := r.HasSecret(ctx, LoginSecret); !exists || !r.hasSecretKey() {
		return nil, err
	}
	return r.Secret(ctx, LoginSecret)
}

// checkLogin returns the rest of a sentence about the secret. It quotes no password.
func checkLogin(value []byte) error {
	var file struct {
		Auths       map[string]struct{ Auth, IdentityToken string }
		CredHelpers map[string]string
	}
	if json.Unmarshal(value, &file) != nil {
		return errors.New("is no JSON in the format of containers-auth.json")
	}
	if len(file.Auths)+len(file.CredHelpers) == 0 {
		return errors.New(`has no login under "auths"`)
	}
	for _, host := range slices.Sorted(maps.Keys(file.Auths)) {
		login := file.Auths[host]
		pair, err := base64.StdEncoding.DecodeString(login.Auth)
		switch {
		case login.IdentityToken != "" || file.CredHelpers[host] != "":
		case login.Auth == "":
			return fmt.Errorf("has no password for %q, which may be in a keychain", host)
		case err != nil || !bytes.Contains(pair, []byte(":")):
			return fmt.Errorf("does not have USER:PASSWORD in base64 for %q", host)
		}
	}
	return nil
}

// imagesValue records the images of one unit file, so all instances of a template have the same. A name
// gets its image from the first of these:
//
//  1. the section that a pull has added to the file, see [unit.File.WithImages]
//  2. the previous file of the unit, see inheritImages
//  3. the loaded image of that name, see [Registry.LoadedImages]
//  4. the first machine that gets the unit, see PinImages
type imagesValue struct {
	// Images is by holder. The holder "" has the images for all units. The others are exceptions for units
	// that ran another image before there were records: "UNIT", or for a global unit "UNIT/MACHINE".
	Images map[string]unit.Images `json:"images"`
}

func holderOf(u record.Unit, machine string) string {
	if u.Global() {
		return u.Name + "/" + machine
	}
	return u.Name
}

func isHolder(holder, name string) bool { return holder == name || strings.HasPrefix(holder, name+"/") }

func (v imagesValue) set(holder, name string, image unit.Image) {
	if v.Images[holder] == nil {
		v.Images[holder] = unit.Images{}
	}
	v.Images[holder][name] = image
}

// all returns the images of all holders.
func (v imagesValue) all() (images []unit.Image) {
	for _, holder := range slices.Sorted(maps.Keys(v.Images)) {
		for _, name := range slices.Sorted(maps.Keys(v.Images[holder])) {
			images = append(images, v.Images[holder][name])
		}
	}
	return images
}

// of returns the images of a unit on a machine. Without a machine it leaves out the names whose images differ
// among the machines.
func (v imagesValue) of(u record.Unit, machine string) unit.Images {
	all := u.File.Images()
	maps.Copy(all, v.Images[""])
	maps.Copy(all, v.Images[holderOf(u, machine)])
	for holder, images := range v.Images {
		if machine == "" && strings.HasPrefix(holder, u.Name+"/") {
			maps.DeleteFunc(all, func(name string, _ unit.Image) bool { return images[name].ID != "" })
		}
	}
	maps.DeleteFunc(all, func(name string, _ unit.Image) bool {
		return !slices.ContainsFunc(u.Profile.Images, func(use unit.ImageUse) bool { return use.Name == name })
	})
	return all
}

// Images reads the images that a unit must run on a machine. The machine matters only for a global unit. A
// name is missing until a machine has got its image.
func (r *Registry) Images(ctx context.Context, u record.Unit, machine string) (unit.Images, error) {
	return r.PinImages(ctx, u, machine, nil, false)
}

// PinImages records the images that a machine has found for a unit, and returns the result of Images. A name
// that has an image keeps it. If the unit runs another one, it gets an exception.
func (r *Registry) PinImages(ctx context.Context, u record.Unit, machine string, found unit.Images, isRunning bool) (unit.Images, error) {
	if len(u.Profile.Images) == 0 {
		return nil, nil
	}
	v, err := r.updateImages(ctx, u.Hash, func(v imagesValue) (changed bool, _ error) {
		pins, own := v.of(u, machine), holderOf(u, machine)
		for name, image := range found {
			holder := ""
			if _, isException := v.Images[own][name]; isException {
				holder = own
			}
			switch pin, isPinned := pins[name]; {
			case !isPinned:
			case pin.IsLocal() || image.IsLocal() || pin.IsOwn():
				continue
			case pin.Same(image):
				var isNews bool
				if image, isNews = complete(pin, image); !isNews {
					continue
				}
			case isRunning:
				holder = own
			default:
				continue
			}
			v.set(holder, name, image)
			changed = true
		}
		return changed, nil
	})
	return v.of(u, machine), about("images of unit "+u.Name, err)
}

// complete adds what a machine has learned about an image: the ID on its architecture, and after a pull the
// digests that the registry has.
func complete(pin, found unit.Image) (_ unit.Image, isNews bool) {
	ids := maps.Collect(maps.All(found.IDs))
	maps.Copy(ids, pin.IDs)
	isNews = len(ids) > len(pin.IDs)
	if found.Pulled && !pin.Pulled {
		pin, isNews = found, true
	}
	pin.IDs = ids
	return pin, isNews
}

// inheritImages gives a new file of a unit the images that the unit has under the same names. So an edit
// upgrades nothing, except with Pull=always. The file may have run before with other images: it keeps these
// if it is restored, or for the other units that have it.
func (r *Registry) inheritImages(ctx context.Context, u record.Unit, f *unit.File, isRestored bool) error {
	from, own := u.Hash, f.Images()
	if u.RollingOut() {
		from = u.Rollout.Old
	}
	uses := slices.DeleteFunc(unit.ProfileOf(u.Name, f).Images, func(use unit.ImageUse) bool { return !own[use.Name].IsLocal() })
	if len(uses) == 0 || from == f.Hash() || unit.Name(u.Name).IsTemplate() {
		return nil
	}
	old, err := r.updateImages(ctx, from, nil)
	if err == nil && from != u.Hash {
		u.File, err = r.File(ctx, from)
	}
	if err != nil {
		return err
	}
	for name, image := range u.File.Images() {
		if _, ok := old.Images[""][name]; !ok {
			old.set("", name, image)
		}
	}
	_, err = r.updateImages(ctx, f.Hash(), func(v imagesValue) (changed bool, _ error) {
		isShared := sync.OnceValues(func() (bool, error) { return r.isFileOfOthers(ctx, f.Hash(), u.Name) })
		for _, holder := range append(slices.DeleteFunc(slices.Collect(maps.Keys(old.Images)), func(h string) bool { return !isHolder(h, u.Name) }), "") {
			for _, use := range uses {
				image, isPinned := old.Images[holder][use.Name]
				present, hasRun := v.Images[holder][use.Name]
				// Instances follow each other. Any other unit shares a file only by chance, and needs an exception.
				_, hasOwn := old.Images[u.Name][use.Name]
				isSingle := holder == "" && !hasOwn && !isRestored && !u.Global() && unit.Name(u.Name).Template() == ""
				if _, isStale := v.Images[u.Name][use.Name]; isStale && isSingle {
					delete(v.Images[u.Name], use.Name)
					changed = true
				}
				if hasRun && (use.Refresh || isPinned && !present.Same(image)) {
					if shared, err := isShared(); err != nil {
						return false, err
					} else if shared || isRestored {
						if isSingle && !use.Refresh {
							v.set(u.Name, use.Name, image)
							changed = true
						}
						continue
					}
					delete(v.Images[holder], use.Name)
					changed = true
				}
				if isPinned && !use.Refresh {
					v.set(holder, use.Name, image)
					changed = true // also if it is equal, to keep Collect away
				}
			}
		}
		return changed, nil
	})
	return about("images of unit "+u.Name, err)
}

func (r *Registry) isFileOfOthers(ctx context.Context, h unit.Hash, name string) (bool, error) {
	all, err := r.readRecords(ctx, r.keys.units())
	delete(all.units, name)
	return slices.ContainsFunc(slices.Collect(maps.Values(all.units)), func(rec *unitRecord) bool {
		return rec.object != nil && rec.object.UnitHash == h && !unit.Name(rec.name).IsTemplate()
	}), err
}

// updateImages changes the record of a file with compare-and-swap, and returns it. The callback may be nil.
func (r *Registry) updateImages(ctx context.Context, h unit.Hash, change func(imagesValue) (changed bool, _ error)) (imagesValue, error) {
	for key := r.keys.key(imagesDir, h.String()); ; {
		var v imagesValue
		ev, err := r.read(ctx, key, false)
		isNew := errors.Is(err, kv.ErrKeyNotFound)
		if err != nil && !isNew {
			return v, err
		}
		if json.Unmarshal([]byte(ev.Node.Value), &v) != nil || v.Images == nil { // the machines fill a damaged record again
			v.Images = map[string]unit.Images{}
		}
		if change == nil {
			return v, nil
		}
		before := encode(v)
		changed, err := change(v)
		switch {
		case err != nil || !changed:
			return v, err
		case isNew:
			_, err = r.create(ctx, key, encode(v), 0)
		default:
			_, err = r.compareAndSwap(ctx, key, level.KeepUnknownFields(ev.Node.Value, before, encode(v)), kv.Condition{PrevIndex: ev.Node.ModifiedIndex}, 0)
		}
		if !conditionFailed(err) && !errors.Is(err, kv.ErrKeyExists) {
			return v, err
		}
	}
}
