package deploy_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/compose"
)

const (
	webStarts   = "[] [start shop-web.container]"
	webReplaced = "[] [replace shop-web.container]"
	noChange    = "[] []"
	keyIsAbsent = "the variable KEY is not set here"
)

// webWith returns a project whose service has these keys, from line 4 on.
func webWith(keys ...string) string {
	return "services:\n  web:\n    image: web\n    " + strings.Join(keys, "\n    ") + "\n"
}

// applyWithoutNotes stores the units of a project as version 0.5.0 did.
func applyWithoutNotes(w *fakecluster.World, text string) {
	w.Helper()
	dir := w.OnDisk("shop", "-- compose.yaml --\n"+text+"\n")
	project, err := compose.Load(w.Context(), dir, compose.Options{})
	w.OK(err)
	w.OK(os.WriteFile(filepath.Join(dir, "shop.quadlets"), []byte(project.Quadlets()), 0o644))
	folder, err := deploy.ReadDir(dir)
	w.OK(err)
	plan, err := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{})
	w.OK(err)
	w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
}

var valuesOfVariables = map[string]struct{ text, value, place string }{
	"whole":            {webWith("environment:", "  A: b", "  KEY: ${KEY}"), "hunter2", "compose.yaml:6"},
	"in a text":        {webWith("environment: ['URL=postgres://app:${KEY}@db/app?a=$$b c']"), "hunter2", "compose.yaml:4"},
	"no value in list": {webWith("environment: [KEY]"), "hunter2", "compose.yaml:4"},
	"no value in map":  {webWith("environment: {KEY: }"), "hunter2", "compose.yaml:4"},
	"default":          {webWith("environment: {A: '${KEY:-sample}'}"), "hunter2", "compose.yaml:4"},
	"alternative":      {webWith("command: run ${KEY:+--secure}"), "hunter2", "compose.yaml:4"},
	"command":          {webWith("command: [run, --key, $KEY]"), "hunter2", "compose.yaml:4"},
	"entrypoint":       {webWith("entrypoint: run --key=$KEY"), "hunter2", "compose.yaml:4"},
	"label":            {webWith("labels: [auth=$KEY]"), "hunter2", "compose.yaml:4"},
	"user":             {webWith("user: $KEY"), "hunter2", "compose.yaml:4"},
	"check":            {webWith("healthcheck: {test: [CMD, ping, -a, 'x$KEY']}"), "hunter2", "compose.yaml:4"},
	"tag":              {"services:\n  web:\n    image: web:${KEY:-latest}\n", "hunter2", "compose.yaml:3"},
	"port":             {webWith("ports: ['${KEY:-8080}:80']"), "8081", "compose.yaml:4"},
	"memory":           {webWith("deploy: {resources: {limits: {memory: '${KEY:-64m}'}}}"), "128m", "compose.yaml:4"},
	"option":           {webWith("x-fleet: {HealthGrace: '${KEY:-1s}'}"), "2s", "compose.yaml:4"},
	"config":           {webWith("configs: [c]") + "configs: {c: {content: 'key = $KEY'}}\n", "hunter2", "compose.yaml:5"},
	"volume":           {webWith("volumes: ['rows:/d']") + "volumes: {rows: {labels: {a: '${KEY:-sample}'}}}\n", "hunter2", "compose.yaml:5"},
	"anchor":           {"x-all: &all {KEY: $KEY}\n" + webWith("environment: {<<: *all, A: b}"), "hunter2", "compose.yaml:1"},
	"env file":         {webWith("env_file: web.env") + "-- web.env --\nA='$B'\nC=\"x ${KEY}\" # $D\n", "hunter2", "web.env:2"},
	"env file, bare":   {webWith("env_file: web.env") + "-- web.env --\nA=b\nKEY\n", "hunter2", "web.env:2"},
	"override":         {webWith("environment: {A: b}") + "-- compose.override.yaml --\n" + webWith("environment: [A=$KEY]"), "hunter2", "compose.override.yaml:4"},
	"extends":          {webWith("extends: {file: base.yaml, service: web}") + "-- base.yaml --\n" + webWith("environment: [KEY]"), "hunter2", "base.yaml:4"},
	"include":          {"include: [sub/web.yaml]\n-- sub/web.yaml --\n" + webWith("environment: {A: $KEY}"), "hunter2", "sub/web.yaml:4"},
}

func TestAnUnsetVariableReplacesNoRunningValue(t *testing.T) {
	for name, c := range valuesOfVariables {
		for _, hasNotes := range []bool{true, false} {
			t.Run(fmt.Sprint(name, "/notes=", hasNotes), func(t *testing.T) {
				fakecluster.Run(t, func(w *fakecluster.World) {
					laptop := c.text + "-- .env --\nKEY=" + c.value
					if hasNotes {
						w.WantProject(laptop, "", webStarts)
					} else {
						applyWithoutNotes(w, laptop)
					}
					w.WantProject(laptop, "", noChange)
					w.WantProject(c.text, "KEY="+c.value, noChange)

					_, err := w.PlanProject(c.text, "")
					w.Want(err, ".*"+keyIsAbsent+".* add --env KEY=")
					if faults := unit.FileErrors(err); len(faults) != 1 || fmt.Sprint(faults[0].File, ":", faults[0].Line) != c.place {
						w.Errorf("got the error %v, want one at %s", err, c.place)
					}
					if strings.Contains(fmt.Sprint(err), c.value) {
						w.Errorf("the error %q shows the value", err)
					}

					w.WantProject(c.text, "--env=KEY=", webReplaced)
					_, err = w.PlanProject(c.text, "")
					w.OK(err)
				})
			})
		}
	}
}

func TestAVariableThatWasUnsetBeforeHindersNoEdit(t *testing.T) {
	for name, c := range valuesOfVariables {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				w.WantProject(c.text, "", webStarts)
				w.WantProject(c.text, "", noChange)
				edit := strings.NewReplacer("sample", "other", "latest", "2", "8080", "80", "64m", "32m", "1s", "3s", "run", "walk", "image: web\n", "image: new\n")
				w.WantProject(edit.Replace(c.text), "", webReplaced)
			})
		})
	}
}

// Each case applies its steps in order. A step has the project, the command line, and the result.
func TestOnlyAnAbsentValueIsRefused(t *testing.T) {
	const (
		optional = "env_file: [{path: prod.env, required: false}]"
		prodEnv  = "-- prod.env --\nA=hunter2\n"
		lacksEnv = "compose.yaml: line 4: service web: env_file: prod.env is missing here"
		derived  = "-- .env --\nURL=db://app:${KEY}@db\n"
		prodFile = "-- prod.yaml --\nservices: {web: {user: app}}\n"
	)
	for name, steps := range map[string][][3]string{
		"an edit beside the variable": {
			{webWith("environment: {URL: 'db://$KEY@one'}"), "KEY=a", webStarts},
			{webWith("environment: {URL: 'db://$KEY@two'}"), "", keyIsAbsent},
			{webWith("environment: {URL: 'db://$KEY@two'}"), "KEY=b", webReplaced},
			{webWith("environment: {URL: 'db://two'}"), "", webReplaced},
		},
		"a value moves to .env": {
			{webWith("environment: {A: hunter2}"), "", webStarts},
			{webWith("environment: {A: $KEY}"), "KEY=hunter2", noChange},
			{webWith("environment: {A: $KEY}"), "", keyIsAbsent},
		},
		"a default moves to .env": {
			{webWith("environment: {A: '${KEY:-hunter2}'}"), "", webStarts},
			{webWith("environment: {A: $KEY}"), "KEY=hunter2", noChange},
			{webWith("environment: {A: $KEY}"), "", keyIsAbsent},
		},
		"a value moves to the default": {
			{webWith("environment: {A: $KEY}"), "KEY=a", webStarts},
			{webWith("environment: {A: '${KEY:-a}', B: b}"), "", webReplaced},
			{webWith("environment: {A: '${KEY:-c}', B: b}"), "", webReplaced},
		},
		"a variable in a default": {
			{webWith("environment: {A: '${OTHER:-${KEY:-b}}'}"), "KEY=a", webStarts},
			{webWith("environment: {A: '${OTHER:-${KEY:-b}}'}"), "", keyIsAbsent},
			{webWith("environment: {A: '${OTHER:-${KEY:-b}}'}"), "KEY=c", webReplaced},
		},
		"new variables": {
			{webWith("command: run", "ports: ['80:80']"), "", webStarts},
			{webWith("command: run --level=${KEY:-1}", "ports: ['80:80', '${PORT:-81}:81']", "environment: [A, B=$B]"), "", webReplaced},
		},
		"an empty value beside a default": {
			{webWith("environment: {A: '${KEY-/app}'}"), "KEY=", webStarts},
			{webWith("environment: {A: '${KEY-/app}'}"), "", keyIsAbsent},
		},
		"an empty value in .env": {
			{webWith("environment: [KEY]"), "KEY=a", webStarts},
			{webWith("environment: [KEY]") + "-- .env --\nKEY=", "", webReplaced},
		},
		"an override hides the variable": {
			{webWith("environment: {A: $KEY}", "user: $KEY"), "KEY=a", webStarts},
			{webWith("environment: {A: $KEY}", "user: $KEY") + "-- compose.override.yaml --\n" + webWith("environment: [A=b]", "user: !reset"), "", webReplaced},
		},
		"a key whose lines are unknown": {
			{webWith("stop_signal: ${KEY:-SIGTERM}"), "KEY=SIGINT", webStarts},
			{webWith("stop_signal: ${KEY:-SIGTERM}"), "", keyIsAbsent},
			{webWith("stop_signal: ${KEY:-SIGINT}"), "", noChange},
		},
		"a line of .env needs the shell": {
			{webWith("environment: [URL]") + derived, "KEY=a", webStarts},
			{webWith("environment: [URL]") + derived, "", keyIsAbsent},
			{webWith("environment: [URL]") + derived, "URL=other", webReplaced},
		},
		"a line of .env passes the shell on": {
			{webWith("environment: [KEY]") + "-- .env --\nKEY=${KEY}", "KEY=a", webStarts},
			{webWith("environment: [KEY]") + "-- .env --\nKEY=${KEY}", "", keyIsAbsent},
		},
		"the .env of an included file": {
			{"include: [sub/a.yaml]\n-- sub/a.yaml --\n" + webWith("environment: [KEY, B=$B]") + "-- sub/.env --\nKEY=a\nB=a", "", webStarts},
			{"include: [sub/a.yaml]\n-- sub/a.yaml --\n" + webWith("environment: [KEY, B=$B]") + "-- sub/.env --\nKEY=b\nB=b", "", webReplaced},
			{"include: [sub/a.yaml]\n-- sub/a.yaml --\n" + webWith("environment: [KEY, B=$B]"), "", keyIsAbsent},
		},
		"an optional env file": {
			{webWith(optional, "environment: {B: b}"), "", webStarts},
			{webWith(optional), "", webReplaced},
			{webWith(optional) + prodEnv, "", webReplaced},
			{webWith(optional), "", lacksEnv},
			{webWith(optional) + "-- prod.env --", "", webReplaced},
		},
		"values move to an optional env file": {
			{webWith("environment: {A: hunter2}"), "", webStarts},
			{webWith(optional) + prodEnv, "", noChange},
			{webWith(optional), "", lacksEnv},
		},
		"the list of files": {
			{webWith() + prodFile + "-- .env --\nCOMPOSE_FILE=compose.yaml:prod.yaml", "", webStarts},
			{webWith() + prodFile, "", "the variable COMPOSE_FILE is not set here"},
			{webWith() + prodFile, "--env=COMPOSE_FILE=", webReplaced},
		},
		"replicas": {
			{webWith("scale: ${KEY:-1}"), "", webStarts},
			{webWith("scale: ${KEY:-1}"), "KEY=2", "[] [start shop-web@2.container]"},
			{webWith("scale: ${KEY:-1}"), "", keyIsAbsent},
			{webWith("scale: ${KEY:-1}"), "--env=KEY=", "[] [destroy shop-web@2.container]"},
			{webWith("scale: ${KEY:-2}"), "", "[] [start shop-web@2.container]"},
			{webWith("scale: ${KEY:-1}"), "", "[] [destroy shop-web@2.container]"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				for _, step := range steps {
					w.WantProject(step[0], step[1], step[2])
				}
			})
		})
	}
}

func TestAnUnsetVariableReplacesNoArgumentOfABuild(t *testing.T) {
	built := func(args string) string {
		return "services: {web: {build: {context: ., dockerfile_inline: FROM scratch, args: " + args + "}}}\n-- .dockerignore --\n*\n"
	}
	inWorkshop(t, func(w *workshop) {
		w.WantProject(built("{KEY: a}"), "", webStarts)
		w.WantProject(built("[KEY]"), "KEY=a", webReplaced)
		w.WantProject(built("[KEY]"), "KEY=a", noChange)
		w.WantProject(built("[KEY]"), "", keyIsAbsent)
		w.WantProject(built("{A: '${KEY:-b}'}"), "", keyIsAbsent)
		w.WantProject(built("{A: '${KEY:-b}'}"), "--env=KEY=", webReplaced)
		w.WantProject(built("{A: '${KEY:-b}'}"), "", noChange)
		w.WantProject(built("{A: '${KEY:-c}'}"), "", webReplaced)
	})
}

func TestAVariableForTheProxyOrTheServerRestartsNothingAndIsNeededAfterwards(t *testing.T) {
	for option, value := range map[string]string{"DrainTimeout: '${KEY:-5s}'": "9s", "External: '${KEY:-/srv/a}'": "/srv/b"} {
		text := webWith("restart: always", "x-fleet: {"+option+"}")
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.WantProject(text, "", webStarts)
			plan, err := w.PlanProject(text, "KEY="+value)
			w.OK(err)
			w.Want(fmt.Sprint(plan.Changes, plan.Restarts()), `\[replace shop-web.container\] \[\]`)
			w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
			w.WantProject(text, "", keyIsAbsent)
		})
	}
}
