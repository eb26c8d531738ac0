package etcdctl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"github.com/strakeproject/strake/kv/mvcc"
)

// spanArgs names a key or a range of keys.
type spanArgs struct {
	First   string `arg:"" name:"key"`
	End     string `arg:"" optional:"" name:"range-end" help:"first key after the range"`
	Prefix  bool   `xor:"span" help:"use all keys with this prefix"`
	FromKey bool   `xor:"span" help:"use this key and all later ones"`
}

func (s spanArgs) span() (mvcc.Span, error) {
	switch {
	case s.End != "" && (s.Prefix || s.FromKey):
		return mvcc.Span{}, errors.New("the end of a range cannot be used with --prefix or --from-key")
	case s.Prefix, s.FromKey && s.First == "":
		return mvcc.Prefix(s.First), nil
	case s.FromKey:
		s.End = "\x00"
	}
	return mvcc.Span{Key: []byte(s.First), End: []byte(s.End)}, nil
}

// print prints a response as JSON, or else calls simple.
func (a *appV3) print(resp any, simple func()) error {
	if a.flags.WriteOut == "json" {
		return json.NewEncoder(a.stdout).Encode(resp)
	}
	simple()
	return nil
}

func (a *appV3) printPairs(all ...*mvccpb.KeyValue) {
	for _, v := range all {
		if v != nil {
			fmt.Fprintf(a.stdout, "%s\n%s\n", v.Key, v.Value)
		}
	}
}

type getV3Cmd struct {
	spanArgs
	Rev            int64  `help:"read at this revision"`
	Limit          int64  `help:"maximum number of keys"`
	Consistency    string `default:"l" enum:"l,s" help:"l is linearizable, s is serializable"`
	Order          string `default:"" enum:",ASCEND,DESCEND,ascend,descend" help:"ASCEND or DESCEND"`
	SortBy         string `default:"KEY" help:"CREATE, KEY, MODIFY, VALUE or VERSION"`
	KeysOnly       bool   `help:"print only the keys"`
	CountOnly      bool   `help:"print only the number of keys"`
	PrintValueOnly bool   `help:"print only the values"`
}

func (c *getV3Cmd) Run(a *appV3) error {
	span, err := c.span()
	if err != nil {
		return err
	}
	target, known := pb.RangeRequest_SortTarget_value[strings.Replace(strings.ToUpper(c.SortBy), "MODIFY", "MOD", 1)]
	if !known {
		return fmt.Errorf("--sort-by: unknown target %q", c.SortBy)
	}
	return a.request(a.flags.Endpoints, func(ctx context.Context, conn *grpc.ClientConn) error {
		resp, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{
			Key: span.Key, RangeEnd: span.End, Revision: c.Rev, Limit: c.Limit, Serializable: c.Consistency == "s",
			KeysOnly: c.KeysOnly, CountOnly: c.CountOnly, SortTarget: pb.RangeRequest_SortTarget(target),
			SortOrder: pb.RangeRequest_SortOrder(pb.RangeRequest_SortOrder_value[strings.ToUpper(c.Order)]),
		})
		if err != nil {
			return err
		}
		return a.print(resp, func() {
			if c.CountOnly {
				fmt.Fprintln(a.stdout, resp.Count)
			}
			for _, v := range resp.Kvs {
				if c.PrintValueOnly {
					fmt.Fprintf(a.stdout, "%s\n", v.Value)
				} else {
					a.printPairs(v)
				}
			}
		})
	})
}

type putV3Cmd struct {
	Name        string  `arg:"" name:"key"`
	Value       *string `arg:"" optional:"" help:"default: the standard input"`
	Lease       string  `default:"0" help:"ID of a lease, in hexadecimal"`
	PrevKV      bool    `name:"prev-kv" help:"print the former key and value"`
	IgnoreValue bool    `help:"keep the value"`
	IgnoreLease bool    `help:"keep the lease"`
}

func (c *putV3Cmd) Run(a *appV3) (err error) {
	r := &pb.PutRequest{Key: []byte(c.Name), PrevKv: c.PrevKV, IgnoreValue: c.IgnoreValue, IgnoreLease: c.IgnoreLease}
	if r.Lease, err = strconv.ParseInt(c.Lease, 16, 64); err != nil {
		return fmt.Errorf("--lease: %q is not a hexadecimal ID", c.Lease)
	}
	if c.Value != nil {
		r.Value = []byte(*c.Value)
	} else if !c.IgnoreValue {
		if r.Value, err = io.ReadAll(a.stdin); err != nil || len(r.Value) == 0 {
			return errors.Join(errors.New("put needs a value, as an argument or on the standard input"), err)
		}
	}
	return a.request(a.flags.Endpoints, func(ctx context.Context, conn *grpc.ClientConn) error {
		resp, err := pb.NewKVClient(conn).Put(ctx, r)
		if err != nil {
			return err
		}
		return a.print(resp, func() {
			fmt.Fprintln(a.stdout, "OK")
			a.printPairs(resp.PrevKv)
		})
	})
}

type delV3Cmd struct {
	spanArgs
	PrevKV bool `name:"prev-kv" help:"print the deleted keys and values"`
}

func (c *delV3Cmd) Run(a *appV3) error {
	span, err := c.span()
	if err != nil {
		return err
	}
	return a.request(a.flags.Endpoints, func(ctx context.Context, conn *grpc.ClientConn) error {
		resp, err := pb.NewKVClient(conn).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: span.Key, RangeEnd: span.End, PrevKv: c.PrevKV})
		if err != nil {
			return err
		}
		return a.print(resp, func() {
			fmt.Fprintln(a.stdout, resp.Deleted)
			a.printPairs(resp.PrevKvs...)
		})
	})
}
