package deploy_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
)

func TestReplicasComeAndGoWithoutPrune(t *testing.T) {
	const text = "services: {db: {image: db}, web: {image: web, volumes: [/cache], depends_on: [db], deploy: {replicas: $N}}}"
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.WantProject(text, "N=1", "[] [start shop-db.container start shop-web.container]")
		w.WantProject(text, "N=3", "[] [start shop-web@2.container start shop-web@3.container]")
		if web, db := w.Where("shop-web@3.container"), w.Where("shop-db.container"); web != db {
			w.Errorf("the replica is on %s, and its network on %s", web, db)
		}
		w.WantProject(text, "N=1", "[] [destroy shop-web@2.container destroy shop-web@3.container]")
		w.WantProject(text, "N=0", "[] [destroy shop-web.container]")
	})
}

func TestTheShellKeepsTheNameOfARunningProject(t *testing.T) {
	const text = "name: ${X:-shop}\nservices: {db: {image: db}}"
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.WantProject(text, "X=first", "[] [start first-db.container]")
		w.WantProject(text, "COMPOSE_PROJECT_NAME=first", "[] []")
		w.WantProject(text, "--name=first", "[] []")
		w.WantProject(text, "", "the project runs as first, but with the variables of this shell its name is shop")
		w.WantProject(text, "X=second", "add --name first to continue it, or --name second for a second project")
		w.WantProject(text, "--env=X=second", "[] [start second-db.container]")
	})
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.WantProject(text, "", "[] [start shop-db.container]")
		w.WantProject(text, "X=other", "the project runs as shop")
		w.WantProject(text, "COMPOSE_PROJECT_NAME=other", "the project runs as shop")
	})
}

func TestTheShellKeepsTheDataOfARunningProject(t *testing.T) {
	service := func(volume string) string { return "services: {db: {image: db, volumes: ['" + volume + "']}}\n" }
	for name, c := range map[string]struct{ text, variable string }{
		"folder":  {service("${V:-./data}:/d"), "V=./other"},
		"home":    {service("~/data:/d"), "HOME=/home/bob"},
		"target":  {service("rows:${V:-/d}") + "volumes: {rows: }", "V=/e"},
		"name":    {service("rows:/d") + "volumes: {rows: {name: 'a${V:-}'}}", "V=b"},
		"long":    {"services: {db: {image: db, volumes: [{type: bind, source: './${V:-a}', target: /d, bind: {create_host_path: true}}]}}", "V=b"},
		"derived": {service("$DATA:/d") + "-- .env --\nDATA=./${V:-a}/data", "V=b"},
		"files":   {service("./a:/d") + "-- more.yml --\n" + service("./b:/d"), "COMPOSE_FILE=compose.yaml:more.yml"},
	} {
		t.Run(name, func(t *testing.T) {
			const lacking = "HOME=/home/ann"
			having := lacking + " " + c.variable
			for first, second := range map[string]string{lacking: having, having: lacking} {
				fakecluster.Run(t, func(w *fakecluster.World) {
					w.WantProject(c.text, first, "[] [start shop-db.container]")
					w.WantProject(c.text, first, "[] []")
					w.WantProject(c.text, second, "and would lose it, because that depends on")
					if first == lacking {
						_, err := w.PlanProject(c.text, "--env="+c.variable)
						w.OK(err)
					}
				})
			}
		})
	}
}

func TestTheShellWinsOverEnvButKeepsTheNameAndTheData(t *testing.T) {
	project := func(top, volume, env string) string {
		return top + "\nservices: {db: {image: 'db:${TAG:-1}', volumes: ['" + volume + "']}}\n-- .env --\n# comment\n" + env
	}
	const started = "[] [start shop-db.container]"
	fakecluster.Run(t, func(w *fakecluster.World) {
		text := project("", "./data:/d", "TAG=v1")
		w.WantProject(text, "", started)
		w.WantProject(text, "TAG=v2", "[] [replace shop-db.container]")
		w.WantProject(text, "TAG=v2", "[] []")
	})
	for _, c := range []struct{ text, shell, cause string }{
		{project("", "./a:/d", "COMPOSE_PROJECT_NAME=shop"), "COMPOSE_PROJECT_NAME=other", "COMPOSE_PROJECT_NAME (.env: line 2)"},
		{project("name: ${X}", "./a:/d", "X=shop"), "X=other", "X (.env: line 2)"},
		{project("name: ${USER:-shop}", "./a:/d", ""), "USER=ann", "USER (compose.yaml: line 1)"},
		{project("", "./$USER:/d", "USER=app"), "USER=ann", "USER (.env: line 2)"},
		{project("", "~/a:/d", "HOME=/srv"), "HOME=/home/ann", "HOME (.env: line 2)"},
		{project("volumes: {rows: {name: $V}}", "rows:/d", "V=aa"), "V=bb", "V (.env: line 2)"},
		{project("", "$DATA:/d", "V=a\nDATA=./$V/data"), "V=b", "DATA (.env: line 3)"},
		{project("", "./a:/d", "COMPOSE_FILE=compose.yaml\n-- b.yml --\nservices: {db: {volumes: [./b:/d]}}"), "COMPOSE_FILE=compose.yaml:b.yml", "COMPOSE_FILE (.env: line 2)"},
		{"services: {db: {extends: {file: $F, service: db}}}\n-- .env --\nF=a.yml\n-- a.yml --\nservices: {db: {image: db, volumes: [./a:/d]}}\n" +
			"-- b.yml --\nservices: {db: {image: db, volumes: [./b:/d]}}", "F=b.yml", "F (.env: line 1)"},
	} {
		for first, second := range map[string]string{"": c.shell, c.shell: ""} {
			fakecluster.Run(t, func(w *fakecluster.World) {
				plan, err := w.PlanProject(c.text, first)
				w.OK(err)
				w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
				w.WantProject(c.text, first, "[] []")
				w.WantProject(c.text, second, "that depends on "+c.cause)
			})
		}
	}
	fakecluster.Run(t, func(w *fakecluster.World) {
		const replaced = "[] [replace shop-db.container]"
		with := func(value string) string { return project("", "./$V:/d", "V="+value) }
		w.WantProject(with("a"), "V=b", started)
		w.WantProject(with("b"), "", "[] []")
		w.WantProject(with("c"), "--env=V=c", replaced)
		w.WantProject(with("d"), "V=d", replaced) // an edit of .env is meant
	})
}

func TestAProjectBringsItsSecrets(t *testing.T) {
	const (
		text    = "services: {db: {image: db, secrets: [key]}, web: {image: web}}\nsecrets: {key: {file: key.txt}}\n"
		changed = "[store the changed secret shop_key from key.txt] [replace shop-db.container]"
	)
	with := func(value string) string { return text + "-- key.txt --\n" + value }
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Configure = func(cfg *agent.Config) { cfg.SecretsDir = t.TempDir() }
		for _, id := range []string{"m1", "m2", "m3"} {
			w.PowerOn(id)
		}
		wantValue := func(want string) {
			w.Helper()
			if got, err := w.Registry.Secret(w.Context(), "shop_key"); strings.TrimSpace(string(got)) != want {
				w.Fatalf("got the secret %q and the error %v, want %q", got, err, want)
			}
		}
		w.WantProject(text, "", "secret shop_key does not exist")
		_, err := w.PlanProject(with("hunter1"), "")
		w.OK(err)
		wantValue("")
		w.WantProject(with("hunter1"), "", "[store the new secret shop_key from key.txt] [start shop-db.container start shop-web.container]")
		w.WantProject(with("hunter1"), "", "[] []")
		w.WantProject(with("hunter2"), "", changed)
		wantValue("hunter2")

		// A secret from fleetctl secret set counts while the file is absent.
		w.OK(w.Client.SetSecret(w.Context(), "shop_key", []byte("by hand")))
		w.WantProject(text, "", "[] []")
		wantValue("by hand")
		w.WantProject(with("hunter2"), "", changed)
		w.WantProject(with("hunter2"), "", "[] []")

		// An apply has ended after it has stored the value.
		w.OK(w.Client.SetSecret(w.Context(), "shop_key", fakecluster.Files("-- key --\nhunter3\n")["key"].Data))
		w.WantProject(with("hunter3"), "", "[] [replace shop-db.container]")

		const other = "services: {db: {image: db, secrets: [key]}}\nsecrets: {key: {name: $NAME, environment: KEY}}"
		w.OK(w.Client.SetSecret(w.Context(), "unused", []byte("x")))
		w.WantProject(other, "--name=blog NAME=unused KEY=y", "the application blog has not used it so far")
		w.WantProject(other, "--name=blog NAME=shop_key KEY=y", "the secret shop_key belongs to shop-db.container of the application shop")
		wantValue("hunter3")
		w.WantProject(other, "--name=blog NAME=shop_key KEY=y --take-over", "[store the changed secret shop_key from the variable KEY] [start blog-db.container]")
	})
}

func TestAVariableThatSystemdWouldPrintIsRefused(t *testing.T) {
	for value, isValid := range map[string]bool{
		`A=1 "B=two words" C='x y' D=%i\x20%% E= F=5%`: true, "A=1 \\\n  B=2": true, "": true, `A="a \"b\""`: true,
		"db.password=hunter": false, "A=two hunter": false, `"A=hunter`: false, `A=hunter\q`: false, "A=hunter%z": false, "1A=hunter": false,
	} {
		_, err := deploy.Read(fakecluster.Files("-- a.service --\n[Service]\nExecStart=/bin/true\nEnvironment=" + value + "\n"))
		got := fmt.Sprint(err)
		if isValid != (err == nil) || strings.Contains(got, "hunter") || !isValid && !strings.HasPrefix(got, "a.service: line 3: Environment=") {
			t.Errorf("Environment=%s gives the error %v", value, err)
		}
	}
}
