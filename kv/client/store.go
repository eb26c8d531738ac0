package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/strakeproject/strake/kv"
)

var _ kv.Store = (*Client)(nil)

// errNotText refuses what etcd would return with other bytes.
var errNotText = &kv.Error{Code: kv.CodeInvalidField, Cause: "the v2 API carries only UTF-8: encode the bytes, or use the v3 API"}

// ErrNoV2 means that the server does not have the v2 API. The request has changed nothing. Package kv/etcdv3 has a
// kv.Store for such a server.
var ErrNoV2 = errors.New("the server has no v2 API: etcd 3.4 and 3.5 need --enable-v2, and etcd 3.6 has removed it")

// Get implements kv.Store.
func (c *Client) Get(ctx context.Context, key string, opts kv.GetOptions) (kv.Event, error) {
	q := url.Values{
		"recursive": {strconv.FormatBool(opts.Recursive)},
		"sorted":    {strconv.FormatBool(opts.Sorted)},
		"quorum":    {strconv.FormatBool(opts.Quorum || c.cfg.Quorum)},
	}
	setTrue(q, "hidden", opts.Hidden)
	return c.do(ctx, "get", request{method: http.MethodGet, query: q}, key)
}

// Set implements kv.Store.
func (c *Client) Set(ctx context.Context, key, value string, opts kv.SetOptions) (kv.Event, error) {
	q := url.Values{}
	setTrue(q, "dir", opts.Dir)
	setTrue(q, "refresh", opts.Refresh)
	return c.do(ctx, "set", request{method: http.MethodPut, query: q, form: content(value, opts.Dir, opts.TTL, opts.Lease)}, key)
}

// Create implements kv.Store.
func (c *Client) Create(ctx context.Context, key, value string, opts kv.CreateOptions) (kv.Event, error) {
	q := url.Values{"prevExist": {"false"}}
	setTrue(q, "dir", opts.Dir)
	return c.do(ctx, "create", request{method: http.MethodPut, query: q, form: content(value, opts.Dir, opts.TTL, opts.Lease)}, key)
}

// CreateInOrder implements kv.Store.
func (c *Client) CreateInOrder(ctx context.Context, dir, value string, opts kv.CreateOptions) (kv.Event, error) {
	q := url.Values{}
	setTrue(q, "dir", opts.Dir)
	return c.do(ctx, "create in order", request{method: http.MethodPost, query: q, form: content(value, opts.Dir, opts.TTL, opts.Lease)}, dir)
}

// Update implements kv.Store.
func (c *Client) Update(ctx context.Context, key, value string, opts kv.UpdateOptions) (kv.Event, error) {
	q := url.Values{"prevExist": {"true"}}
	setTrue(q, "refresh", opts.Refresh)
	return c.do(ctx, "update", request{method: http.MethodPut, query: q, form: content(value, false, opts.TTL, opts.Lease)}, key)
}

// Delete implements kv.Store.
func (c *Client) Delete(ctx context.Context, key string, opts kv.DeleteOptions) (kv.Event, error) {
	q := url.Values{}
	setTrue(q, "dir", opts.Dir)
	setTrue(q, "recursive", opts.Recursive)
	return c.do(ctx, "delete", request{method: http.MethodDelete, query: q}, key)
}

// CompareAndSwap implements kv.Store.
func (c *Client) CompareAndSwap(ctx context.Context, key, value string, cond kv.Condition, opts kv.UpdateOptions) (kv.Event, error) {
	if cond == (kv.Condition{}) {
		return kv.Event{}, fmt.Errorf("compare and swap %s: %w", key, kv.ErrPrevValueRequired)
	}
	q := url.Values{}
	setTrue(q, "refresh", opts.Refresh)
	form := content(value, false, opts.TTL, opts.Lease)
	setCondition(form, cond) // the condition is in the body, because a long value does not fit into the URL
	return c.do(ctx, "compare and swap", request{method: http.MethodPut, query: q, form: form}, key)
}

// CompareAndDelete implements kv.Store.
func (c *Client) CompareAndDelete(ctx context.Context, key string, cond kv.Condition) (kv.Event, error) {
	if cond == (kv.Condition{}) {
		return kv.Event{}, fmt.Errorf("compare and delete %s: %w", key, kv.ErrPrevValueRequired)
	}
	q := url.Values{}
	setCondition(q, cond)
	return c.do(ctx, "compare and delete", request{method: http.MethodDelete, query: q}, key)
}

func (c *Client) do(ctx context.Context, op string, req request, key string) (kv.Event, error) {
	isStored := req.method == http.MethodPut || req.method == http.MethodPost
	if isStored && !(utf8.ValidString(key) && utf8.ValidString(req.form.Get("value"))) {
		return kv.Event{}, fmt.Errorf("%s %q: %w", op, key, errNotText)
	}
	req.path = keyPath(key)
	req.query.Set("base64", "true")
	resp, err := c.send(ctx, req)
	if err != nil {
		return kv.Event{}, fmt.Errorf("%s %s: %w", op, key, err)
	}
	if resp.status == http.StatusOK || resp.status == http.StatusCreated {
		ev, err := decodeEvent(resp.body, storeIndex(resp.header))
		if err != nil && req.write() {
			err = fmt.Errorf("%w: %w", kv.ErrOutcomeUnknown, err)
		}
		if err != nil {
			return kv.Event{}, fmt.Errorf("%s %s: %w", op, key, err)
		}
		return ev, nil
	}
	err = decodeKeyError(resp)
	if req.write() && resp.status >= 500 {
		if e, ok := errors.AsType[*kv.Error](err); ok {
			e.Err = kv.ErrOutcomeUnknown
		} else {
			err = fmt.Errorf("%w: %w", kv.ErrOutcomeUnknown, err)
		}
	}
	return kv.Event{}, fmt.Errorf("%s %s: %w", op, key, err)
}

// keyPath returns the path of a key in the API. It keeps a trailing slash, because permissions
// of etcd's roles distinguish "/a/" from "/a".
func keyPath(key string) string {
	path := "/v2/keys" + kv.Clean(key)
	if strings.HasSuffix(key, "/") && !strings.HasSuffix(path, "/") {
		path += "/"
	}
	return path
}

// content returns the form fields of a write. A directory has no value.
func content(value string, dir bool, ttl time.Duration, lease kv.LeaseID) url.Values {
	form := url.Values{}
	if !dir {
		form.Set("value", value)
	}
	if ttl != 0 {
		form.Set("ttl", seconds(ttl))
	}
	if lease != 0 {
		form.Set("lease", lease.String())
	}
	return form
}

// seconds rounds a TTL up to whole seconds. A negative TTL becomes 0, so the node expires
// immediately.
func seconds(ttl time.Duration) string {
	s := ttl / time.Second
	if ttl%time.Second > 0 {
		s++
	}
	return strconv.FormatInt(int64(max(s, 0)), 10)
}

func setCondition(v url.Values, cond kv.Condition) {
	if cond.PrevValue != "" {
		v.Set("prevValue", cond.PrevValue)
	}
	if cond.PrevIndex != 0 {
		v.Set("prevIndex", strconv.FormatUint(cond.PrevIndex, 10))
	}
}

func setTrue(v url.Values, name string, on bool) {
	if on {
		v.Set(name, "true")
	}
}

type eventJSON struct {
	Action   kv.Action `json:"action"`
	Node     *nodeJSON `json:"node"`
	PrevNode *nodeJSON `json:"prevNode"`
}

// nodeJSON is a node in a response. The root has no key.
type nodeJSON struct {
	Key           string     `json:"key"`
	Value         string     `json:"value"`
	Dir           bool       `json:"dir"`
	Expiration    time.Time  `json:"expiration"`
	Nodes         []nodeJSON `json:"nodes"`
	ModifiedIndex uint64     `json:"modifiedIndex"`
	CreatedIndex  uint64     `json:"createdIndex"`
	// With the parameter base64, Strake adds these fields for a key or a value that is not UTF-8.
	ExactKey   []byte `json:"keyBase64"`
	ExactValue []byte `json:"valueBase64"`
}

func (n *nodeJSON) node() kv.Node {
	out := kv.Node{
		Key:           kv.Clean(cmp.Or(string(n.ExactKey), n.Key)),
		Value:         cmp.Or(string(n.ExactValue), n.Value),
		Dir:           n.Dir,
		CreatedIndex:  n.CreatedIndex,
		ModifiedIndex: n.ModifiedIndex,
		Expiration:    n.Expiration,
	}
	for i := range n.Nodes {
		out.Nodes = append(out.Nodes, n.Nodes[i].node())
	}
	return out
}

// decodeEvent decodes an event. The store index comes from the response header.
func decodeEvent(b []byte, index uint64) (kv.Event, error) {
	var e eventJSON
	if err := json.Unmarshal(b, &e); err != nil {
		return kv.Event{}, fmt.Errorf("decode event: %w", err)
	}
	if e.Action == "" || e.Node == nil {
		return kv.Event{}, fmt.Errorf("decode event: no action or node in %.80q", b)
	}
	ev := kv.Event{Action: e.Action, Node: e.Node.node(), Index: index}
	if e.PrevNode != nil {
		prev := e.PrevNode.node()
		ev.PrevNode = &prev
	}
	return ev, nil
}

// decodeKeyError is decodeError for a request about a key. A missing key has an error code.
func decodeKeyError(resp *response) error {
	err := decodeError(resp)
	if status, ok := errors.AsType[*StatusError](err); ok && status.Status == http.StatusNotFound {
		return fmt.Errorf("%w: %w", err, ErrNoV2)
	}
	return err
}

// decodeError returns the error of a failed request: a *kv.Error if the response contains an
// error code, and otherwise a *StatusError.
func decodeError(resp *response) error {
	var e struct {
		Code    kv.Code `json:"errorCode"`
		Cause   string  `json:"cause"`
		Index   uint64  `json:"index"`
		Message string  `json:"message"`
	}
	if err := json.Unmarshal(resp.body, &e); err != nil || e.Code == 0 {
		return &StatusError{Status: resp.status, Message: e.Message}
	}
	return &kv.Error{Code: e.Code, Cause: e.Cause, Index: e.Index}
}

// storeIndex returns the store index of a response, or 0.
func storeIndex(h http.Header) uint64 {
	n, err := strconv.ParseUint(h.Get("X-Etcd-Index"), 10, 64)
	if err != nil {
		return 0
	}
	return n
}
