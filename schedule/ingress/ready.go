package ingress

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
)

// ReadyPath tells a balancer whether to use this machine. It answers 200 or 503, on all ports and for any
// host name. It answers 200 until the first [Proxy.SetReady].
const ReadyPath = sitecheck.ReadinessPath

// SetReady makes [ReadyPath] answer 200 for the time d, and 503 afterwards. So the answer turns to 503 if the
// caller dies. With a d of 0, it does so at once. The sites are served in either case.
//
// SetReady needs neither Run nor a reload. If it fails, HAProxy still gets the value at its next start or
// reload. A retry is safe.
func (p *Proxy) SetReady(ctx context.Context, d time.Duration) error {
	if err := p.cfg.check(); err != nil {
		return err
	}
	until := int64(0)
	if d > 0 {
		until = time.Now().Add(d).Unix() + 1
	}
	file := filepath.Join(p.cfg.Dir, readyFile)
	value := strconv.FormatInt(until, 10)
	err := p.master.locked(ctx, func() error {
		if err := p.writeReady(until); err != nil {
			return err
		}
		answer, err := p.master.query(ctx, fmt.Sprintf("@1 set map %[1]s until %[2]s; @1 show map %[1]s", file, value))
		if err == nil && !strings.Contains(string(answer), " until "+value+"\n") {
			return fmt.Errorf("HAProxy has answered %q", hostcert.OneLine(string(answer)))
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("set the answer of %s: %w", ReadyPath, err)
	}
	return nil
}

// ensureReadyFile writes the answer for the time before the first SetReady. HAProxy needs the file.
func (p *Proxy) ensureReadyFile(ctx context.Context) error {
	return p.master.locked(ctx, func() error {
		_, err := os.Stat(filepath.Join(p.cfg.Dir, readyFile))
		if errors.Is(err, fs.ErrNotExist) {
			return p.writeReady(math.MaxUint32)
		}
		return err
	})
}

// writeReady stores the end of the readiness, in seconds since 1970. The caller has the lock of the master.
func (p *Proxy) writeReady(until int64) error {
	if err := os.MkdirAll(p.cfg.Dir, 0o700); err != nil {
		return err
	}
	return writePrivate(filepath.Join(p.cfg.Dir, readyFile), fmt.Appendf(nil, "until %d\n", until))
}
