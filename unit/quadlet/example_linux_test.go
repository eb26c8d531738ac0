package quadlet_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
	"github.com/strakeproject/strake/unit/quadlet"
	"github.com/strakeproject/strake/unit/systemd"
)

// This program needs root, systemd and Podman. The container keeps running when it ends.
func Example() {
	ctx := context.Background()
	services, err := systemd.Open(ctx, systemd.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer services.Close()
	r, err := quadlet.Open(ctx, quadlet.Config{Runner: services})
	if err != nil {
		log.Fatal(err)
	}
	f, err := bundle.ReadFile(os.DirFS("shop"), "web.container")
	if err != nil {
		log.Fatal(err)
	}
	web := unit.Unit{Name: "web.container", File: f}
	images, err := r.Supply(ctx, web, unit.SupplyOptions{})
	if lack, ok := errors.AsType[*unit.LackError](err); ok {
		log.Fatal("this machine cannot run the container: ", lack.Reason)
	} else if err != nil {
		log.Fatal(err)
	}
	r.UseImages(web.Name, images)
	if err := r.Load(ctx, web); err != nil {
		log.Fatal(err)
	}
	if err := r.Start(ctx, "web.container"); err != nil {
		log.Fatal(err)
	}
	for s := range r.Watch(ctx) {
		if s.Name == "web.container" && (s.IsActive() || s.Active == "failed") {
			fmt.Println(s.Name, "is", s.Active)
			break
		}
	}
}

// With Config.Patience, a slow Podman does not block the caller. After the start, the container's own health check
// tells when it is ready.
func ExampleRunner_HealthCheck() {
	ctx := context.Background()
	services, err := systemd.Open(ctx, systemd.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer services.Close()
	r, err := quadlet.Open(ctx, quadlet.Config{Runner: services, Patience: 2 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	f, _, err := unit.Read("db.container", []byte("[Container]\nImage=docker.io/library/redis\nHealthCmd=redis-cli ping\n"))
	if err != nil {
		log.Fatal(err)
	}
	db := unit.Unit{Name: "db.container", File: f}
	err = r.Load(ctx, db)
	for errors.Is(err, unit.ErrInProgress) {
		time.Sleep(time.Second)
		err = r.Load(ctx, db)
	}
	if err != nil {
		log.Fatal(err)
	}
	if err := r.Start(ctx, db.Name); err != nil {
		log.Fatal(err)
	}
	for s := range r.Watch(ctx) {
		if s.Name == db.Name && (s.IsActive() || s.Active == "failed") {
			break
		}
	}
	check := r.HealthCheck(db.Name)
	err = check(ctx)
	for errors.Is(err, unit.ErrStarting) {
		time.Sleep(time.Second)
		err = check(ctx)
	}
	fmt.Println("healthy:", err == nil)
}
