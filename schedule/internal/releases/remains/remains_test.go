package remains_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/releases/remains"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func tracesOf(t *testing.T, application record.ApplicationName, name, text string) remains.Traces {
	t.Helper()
	f, err := unit.Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	u, err := record.Unit{Name: name}.WithFile(f)
	if err != nil {
		t.Fatal(err)
	}
	traces := remains.Traces{Application: application}
	traces.Add(u)
	return traces
}

func volume(application record.ApplicationName, name, source string) record.Volume {
	return record.Volume{Name: name, Machine: "m1", Application: application, Users: []record.VolumeUser{{Unit: string(application) + "-db.container", Source: source}}}
}

func want(t *testing.T, c remains.Cluster, text string) {
	t.Helper()
	var all []string
	for _, item := range c.Items() {
		if item.Kind != record.RemnantFormer {
			all = append(all, strings.Join(strings.Fields(fmt.Sprintln(item.Kind, item.Name, item.Stays, item.User)), " "))
		}
	}
	if got := strings.Join(all, "\n"); got != strings.TrimSpace(text) {
		t.Errorf("got\n%s\nwant%s", got, text)
	}
}

func TestOnlyTheOwnThingsOfAnApplicationGo(t *testing.T) {
	c := remains.Cluster{
		Own: tracesOf(t, "shop", "shop-db.container", `[Container]
Image=db
Volume=shop_data:/a
Volume=photos:/b
Volume=/srv/media:/c
Volume=common:/d
Volume=./files:/e
Network=shop.network
Network=proxy
[Service]
StateDirectory=shop
[X-Compose]
External=photos
[X-Fleet]
Secrets=key mail
Host=shop.example.com:80 www.example.com:80
[X-File shop.network]
Line="[Network]\n"`),
		Others: []remains.Traces{tracesOf(t, "", "reader.container", "[Container]\nImage=a\nVolume=common:/a:ro\n[X-Fleet]\nSecrets=mail\nHost=www.example.com/blog:80")},
		Volumes: []record.Volume{
			volume("shop", "/srv/media", "/srv/media"), volume("shop", "/var/lib/shop", "shop"), volume("shop", "common", "common"),
			volume("shop", "photos", "photos"), volume("shop", "shop-db.container/files", "./files"), volume("shop", "shop_data", "shop_data"),
			volume("wiki", "wiki_data", "wiki_data"),
		},
		Groups: record.VolumeGroups{{Kept: []record.KeptData{
			{Name: "own", Volumes: []string{"shop_data"}},
			{Name: "both", Volumes: []string{"shop_data", "photos"}},
			{Name: "other", Volumes: []string{"wiki_data"}},
			{Name: "update", Volumes: []string{"shop_data", "photos"}, Update: &record.Update{Application: "shop"}},
			{Name: "shared", Volumes: []string{"shop_data", "common"}, Update: &record.Update{Application: "shop"}},
		}}},
		Secrets: []string{"key", "mail", "shop_unrelated"},
		Certificates: map[string][]string{
			"tls-all": {"*.example.com"}, "tls-pair": {"shop.example.com", "mail.example.com"}, "tls-shop": {"shop.example.com"}, "tls-www": {"www.example.com"},
		},
	}
	want(t, c, `
volume /srv/media host-path
volume /var/lib/shop
volume common in-use reader.container
volume photos external
volume shop-db.container/files
volume shop_data
kept own
kept both mixed
point update
point shared mixed
secret key
secret mail in-use reader.container
certificate tls-shop
certificate tls-www in-use reader.container
network systemd-shop`)
	r := c.Removal([]string{"m2"})
	if got := fmt.Sprint(r.Volumes, len(r.Pending), len(r.Pending["m1"].Volumes)); got != "[/var/lib/shop shop-db.container/files shop_data] 2 3" {
		t.Errorf("got the removal %s", got)
	}
}

func TestWithoutTheFilesOfTheUnitsADoubtKeepsAVolume(t *testing.T) {
	want(t, remains.Cluster{
		Own: remains.Traces{Application: "shop"},
		Volumes: []record.Volume{
			volume("shop", "/var/lib/shop", "/var/lib/shop"), volume("shop", "photos", "photos"), volume("shop", "shop_data", "shop_data.volume"),
			volume("shop", "shop_db_var_lib_db", "shop_db_var_lib_db"), volume("shop_eu", "shop_eu_data", "shop_eu_data.volume"),
		},
		Secrets: []string{"mail", "shop_eu_key", "shop_key"},
	}, `
volume /var/lib/shop host-path
volume photos external
volume shop_data
volume shop_db_var_lib_db
secret shop_key
network shop_default`)
}

func TestAFolderStaysWithItsPartAndANameWithItsNamesake(t *testing.T) {
	elsewhere := volume("wiki", "data", "data.volume")
	elsewhere.Machine = "m2"
	want(t, remains.Cluster{
		Own:     remains.Traces{Application: "shop", Units: []string{"shop-db.container"}},
		Others:  []remains.Traces{{Application: "blog", Volumes: []string{"shop.compose/files/a"}}},
		Volumes: []record.Volume{volume("shop", "data", "data.volume"), elsewhere, volume("shop", "shop.compose/files", "./files"), volume("shop", "shop.compose/files/b", "./files/b")},
	}, `
volume data in-use wiki
volume data in-use wiki
volume shop.compose/files in-use blog
volume shop.compose/files/b in-use blog`)
}
