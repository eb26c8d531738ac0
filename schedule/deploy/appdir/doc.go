// Package appdir reads the directory of an application as "fleetctl apply" does: unit files, a Compose file, or both.
//
//	shop, err := appdir.Read(context.Background(), dir, appdir.Options{Name: "shop"})
//	for _, u := range shop.Units {
//		fmt.Println(shop.Name, u.Name, u.DesiredState) // shop web.service launched
//	}
//
// Give the result to [deploy.NewPlan]. A program without Compose files is smaller with [deploy.ReadDir].
package appdir
