package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/strakeproject/strake/kv"
)

var _ kv.Leaser = (*Client)(nil)

const leasesPath = "/v2/leases"

// Grant implements kv.Leaser. The TTL is rounded up to whole seconds. etcd itself has no such leases, and
// with authentication only the role root has them.
func (c *Client) Grant(ctx context.Context, ttl time.Duration) (kv.Lease, error) {
	l, err := c.sendLease(ctx, request{method: http.MethodPost, path: leasesPath, query: url.Values{"ttl": {seconds(ttl)}}, repeatable: true})
	if err != nil {
		err = fmt.Errorf("grant lease: %w", err)
	}
	return l, err
}

// KeepAlive implements kv.Leaser.
func (c *Client) KeepAlive(ctx context.Context, id kv.LeaseID) (kv.Lease, error) {
	l, err := c.sendLease(ctx, request{method: http.MethodPut, path: leasesPath + "/" + id.String(), repeatable: true})
	if err != nil {
		err = fmt.Errorf("renew lease %v: %w", id, err)
	}
	return l, err
}

// Revoke implements kv.Leaser.
func (c *Client) Revoke(ctx context.Context, id kv.LeaseID) error {
	_, err := c.sendLease(ctx, request{method: http.MethodDelete, path: leasesPath + "/" + id.String()})
	if errors.Is(err, kv.ErrInternal) {
		err = fmt.Errorf("%w: %w", kv.ErrOutcomeUnknown, err)
	}
	if err != nil {
		err = fmt.Errorf("revoke lease %v: %w", id, err)
	}
	return err
}

func (c *Client) sendLease(ctx context.Context, req request) (kv.Lease, error) {
	resp, err := c.send(ctx, req)
	if err != nil {
		return kv.Lease{}, err
	}
	if resp.status != http.StatusOK {
		err = decodeError(resp)
		if _, isKV := errors.AsType[*kv.Error](err); !isKV && slices.Contains([]int{401, 403, 404, 405}, resp.status) {
			err = fmt.Errorf("%w: %w", errors.ErrUnsupported, err)
		}
		return kv.Lease{}, err
	}
	var l struct {
		ID            string
		TTL, Detached uint64
	}
	err = json.Unmarshal(resp.body, &l)
	id, idErr := strconv.ParseUint(l.ID, 16, 64)
	if err != nil || idErr != nil {
		return kv.Lease{}, fmt.Errorf("%w: no lease in %.80q", errors.ErrUnsupported, resp.body)
	}
	return kv.Lease{ID: kv.LeaseID(id), TTL: time.Duration(l.TTL) * time.Second, Detached: l.Detached}, nil
}
