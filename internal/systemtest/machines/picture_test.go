//go:build linux

package machines_test

import (
	"bytes"
	"flag"
	"image/png"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var picture = flag.Duration("picture", 0, "time for which the plots of docs/page.png fill; default: write no picture")

// TestPicture writes docs/page.png. A plot spans an hour, and gets one sample a minute.
func TestPicture(t *testing.T) {
	if *picture == 0 {
		t.Skip("needs -picture")
	}
	chromium, err := exec.LookPath("chromium")
	ok(t, err)
	s := bootPools(t, 3, quickCopies)
	s.form()
	m := s.unpack("picture.txtar")
	for _, m := range s.machines {
		run(t, m, makeDebianImage)
	}
	run(t, m, "cd /root && fleetctl apply shop && fleetctl scale web=3 && fleetctl apply photos && fleetctl apply clients")
	run(t, m, "strake recovery-key >/root/key && strake backup --to /mnt/backup/restic && strake backup --now")
	run(t, m, "cd /root && sed -i 's/^PublishPort=.*/&\\nEnvironment=RELEASE=2/' shop/web@.container && fleetctl apply shop")
	time.Sleep(*picture)
	// The bars of a lab machine show its host. Give other work on the host some time to end.
	for range 60 {
		if !strings.Contains(run(t, m, "curl -sfk https://127.0.0.1:49153"), `class="bar full"`) {
			break
		}
		time.Sleep(10 * time.Second)
	}
	s.awaitHealthy(m, threeMembers)

	// The browser runs in the network of m1, whose own address may read the page without a login.
	dir := t.TempDir()
	file := filepath.Join(dir, "page.png")
	cmd := exec.CommandContext(limited(t), chromium, "--headless", "--no-sandbox", "--user-data-dir="+dir, "--ignore-certificate-errors",
		"--disable-background-networking", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
		"--disable-lcd-text", "--hide-scrollbars", "--window-size=1280,1000", "--screenshot="+file, "https://127.0.0.1:49153")
	var output bytes.Buffer
	cmd.Stderr = &output
	browser, err := s.hosts[0].Start(cmd, nil)
	ok(t, err)
	<-browser.Done()
	if err := browser.Err(); err != nil {
		t.Fatalf("chromium: %v\n%s", err, &output)
	}

	shot, err := os.ReadFile(file)
	ok(t, err)
	image, err := png.Decode(bytes.NewReader(shot))
	ok(t, err)
	var small bytes.Buffer
	ok(t, (&png.Encoder{CompressionLevel: png.BestCompression}).Encode(&small, image))
	ok(t, os.WriteFile("../../../docs/page.png", small.Bytes(), 0o644))
}
