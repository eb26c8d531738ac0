package cluster_test

import (
	"fmt"
	"io/fs"
	"log"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/cluster"
)

func Example() {
	dir, err := os.MkdirTemp("", "configs")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	keys := []string{"ssh-ed25519 AAAA me"}

	machines, err := cluster.Machines("core", 3, netip.MustParseAddr("192.168.15.101"))
	if err != nil {
		log.Fatal(err)
	}
	c := cluster.Cluster{Machines: machines, SSHKeys: keys}
	for _, config := range c.Configs(&cloudconfig.Config{}) {
		text, err := cloudconfig.Marshal(config)
		if err != nil {
			log.Fatal(err)
		}
		err = os.WriteFile(filepath.Join(dir, config.Hostname+".yaml"), text, 0o644)
		if err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println(fs.Glob(os.DirFS(dir), "*"))
	// Output: [core1.yaml core2.yaml core3.yaml] <nil>
}
