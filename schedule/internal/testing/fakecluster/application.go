package fakecluster

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing/fstest"
)

// Builder makes random applications.
type Builder struct {
	*rand.Rand
	counter int
}

// Application is a folder whose units are all tied, directly or not.
type Application struct {
	Name  string
	Dir   fstest.MapFS
	Units []string // containers
}

func (a *Application) Add(file, format string, args ...any) {
	var text []byte
	if f := a.Dir[file]; f != nil {
		text = slices.Clone(f.Data)
	}
	a.Dir[file] = &fstest.MapFile{Data: fmt.Appendf(text, format+"\n", args...)}
}

func (s *Builder) Pick(list ...string) string { return list[s.IntN(len(list))] }

func (s *Builder) newName(a *Application) string {
	s.counter++
	return fmt.Sprint(s.Pick("a", "k", "z"), s.counter, "-", a.Name) // in any order of the alphabet
}

// AddData mounts new data, in one of the ways that Quadlet has.
func (s *Builder) AddData(a *Application, units ...string) {
	name := s.newName(a)
	source := s.Pick(name, name+".volume", "/srv/"+name, "./"+name)
	a.Add(name+".volume", "[Volume]")
	a.Add(name+"/seed", "text")
	for _, u := range units {
		a.Add(s.Pick(u, u+".d/data.conf"), s.Pick("[Container]\nVolume=%s:/data", "[Container]\nMount=type=bind,src=%s,dst=/data"), source)
		a.Add(u, "[X-Model]\nData=%s", name)
	}
}

func (s *Builder) AddUnit(a *Application) string {
	u := s.newName(a) + ".container"
	a.Add(u, "[Container]\nImage=x\n[X-Fleet]\nPool=no\n[X-Model]\nStopTime=%s", s.Pick("0s", "0s", "3s"))
	if a.Units = append(a.Units, u); s.IntN(6) == 0 {
		s.AddData(a, u)
	}
	if len(a.Units) == 1 {
		return u
	}
	pair := []string{u, s.Pick(a.Units[:len(a.Units)-1]...)}
	s.Shuffle(2, func(i, j int) { pair[i], pair[j] = pair[j], pair[i] })
	switch service := strings.TrimSuffix(pair[1], ".container") + ".service"; s.IntN(7) {
	case 0:
		s.AddData(a, pair...)
	case 1, 2:
		a.Add(a.Name+".network", "[Network]")
		a.Add(pair[0], "[Container]\nNetwork=%s.network\n[X-Model]\nNear=%s", a.Name, pair[1])
		a.Add(pair[1], "[Container]\nNetwork=%s.network", a.Name)
	default:
		a.Add(pair[0], "[Unit]\n%s=%s\nAfter=%[2]s\n[X-Model]\nNeeds=%s", s.Pick("Requires", "BindsTo"), service, pair[1])
	}
	return u
}
