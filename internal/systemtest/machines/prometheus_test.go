//go:build linux && soak

package machines_test

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// The test takes the configuration from the manual. It needs the program prometheus.
func TestSoakPrometheusScrapesWithAGrant(t *testing.T) {
	t.Parallel()
	program, err := exec.LookPath("prometheus")
	ok(t, err)
	s := newSite(t, 2, func(c *machinelab.Config) { c.Programs["/usr/bin/prometheus"] = program })
	m, monitor := s.machines[0], s.machines[1]
	run(t, m, "/root/strake up")
	config := regexp.MustCompile(`(?m)^    scrape_configs:\n(    .*\n)+`).FindString(example(t, "../docs/status.md"))
	write(t, monitor, "/etc/prometheus/prometheus.yml", "    global: {scrape_interval: 1s}\n"+strings.ReplaceAll(config, "10.0.0.", "10.77.0."))
	write(t, monitor, "/etc/prometheus/strake.token", run(t, m, "strake grant add prometheus --role read"))
	write(t, monitor, "/etc/prometheus/strake.pem", run(t, m, "strake grant ca"))
	transcript(t, monitor, `
$ systemd-run prometheus --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/tmp/data
$ eventually curl -s 127.0.0.1:9090/api/v1/query?query=strake_findings
"instance":"10.77.0.1:49153"`)
	run(t, m, "strake grant remove prometheus")
	transcript(t, monitor, "\n$ eventually curl -s 127.0.0.1:9090/api/v1/targets\n401 Unauthorized")
}
