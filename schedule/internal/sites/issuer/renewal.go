package issuer

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"net/http"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

// advice is the CA's renewal information for one certificate, see RFC 9773. It is only in memory, so an
// idle cluster writes nothing. A new issuer asks again.
type advice struct {
	renews  time.Time // zero if the CA has not named a time
	nextAsk time.Time
	asking  bool
}

const (
	adviceTimeout  = 10 * time.Second
	adviceInterval = 12 * time.Hour
	// The header Retry-After can set the interval between these bounds. The shortest one follows a failure.
	minAdviceInterval, maxAdviceInterval = time.Hour, 24 * time.Hour
)

// adviceFor returns whether the CA wants a certificate replaced now, and whether the caller must ask it again.
func (i *Issuer) adviceFor(c ingress.Certificate, now time.Time) (isDue, mustAsk bool) {
	// A new certificate is left alone. Otherwise a CA that wants all replaced would get orders without end.
	if c.Own || i.isDue(c) || now.Before(c.Order.Issued.Add(adviceInterval)) {
		return false, false
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	a := i.advice[c.Order.ID]
	mustAsk = !a.asking && !now.Before(a.nextAsk)
	if mustAsk {
		i.advice[c.Order.ID] = advice{a.renews, now, true}
	}
	return !a.renews.IsZero() && !now.Before(a.renews), mustAsk
}

// askForAdvice updates the advice for some certificates.
func (i *Issuer) askForAdvice(ctx context.Context, certs []ingress.Certificate) {
	now := i.cfg.Now()
	var directory struct{ RenewalInfo string }
	delay, errDirectory := i.getJSON(ctx, i.cfg.Directory, &directory)
	for _, c := range certs {
		renews, err := time.Time{}, errDirectory
		if err == nil && directory.RenewalInfo != "" {
			renews, delay, err = i.suggestedTime(ctx, directory.RenewalInfo, c.Order.ID)
		}
		i.mu.Lock()
		if err == nil {
			delay = cmp.Or(delay, adviceInterval)
		} else {
			renews = i.advice[c.Order.ID].renews
		}
		i.advice[c.Order.ID] = advice{renews: renews, nextAsk: now.Add(min(max(delay, minAdviceInterval), maxAdviceInterval))}
		i.mu.Unlock()
		if err != nil && ctx.Err() == nil {
			i.cfg.Logger.Warn("failed to read the renewal information", "host", c.Name, "error", hostcert.OneLine(err.Error()))
		}
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	maps.DeleteFunc(i.advice, func(_ string, a advice) bool { return now.Sub(a.nextAsk) > maxAdviceInterval }) // of replaced certificates
	wait.Notify(i.changed)
}

// suggestedTime returns a point in the CA's window for a renewal. The ID selects the point, so that each
// answer and each machine gives the same one.
func (i *Issuer) suggestedTime(ctx context.Context, url, id string) (renews time.Time, delay time.Duration, err error) {
	var info struct {
		SuggestedWindow struct{ Start, End time.Time }
	}
	delay, err = i.getJSON(ctx, strings.TrimSuffix(url, "/")+"/"+id, &info)
	start, length := info.SuggestedWindow.Start, info.SuggestedWindow.End.Sub(info.SuggestedWindow.Start)
	if err == nil && (start.IsZero() || length <= 0) {
		err = errors.New("the CA has named no valid window")
	}
	return start.Add(length / 1000 * time.Duration(crc32.ChecksumIEEE([]byte(id))%1000)), delay, err
}

// getJSON decodes a document of the CA. It also returns the delay in the header Retry-After, or 0.
func (i *Issuer) getJSON(ctx context.Context, url string, document any) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, adviceTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, err
	}
	req.Header.Set("User-Agent", "strake")
	resp, err := i.cfg.HTTPClient.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	delay := retryAfter(resp.Header, i.cfg.Now())
	if resp.StatusCode != http.StatusOK {
		return delay, fmt.Errorf("the CA has answered with the status %d", resp.StatusCode)
	}
	return delay, json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(document)
}
