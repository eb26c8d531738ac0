package rpc

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/strakeproject/strake/kv/mvcc"
)

// A route calls one gRPC method for the JSON gateway, in this process.
type route func(call *jsonCall) error

// register serves a service over gRPC, and over JSON at the paths of each method.
func (s *Server) register(desc *grpc.ServiceDesc, impl any, paths func(method string) []string) {
	s.grpc.RegisterService(desc, impl)
	add := func(method string, r route) {
		for _, p := range paths(method) {
			s.routes[strings.TrimPrefix(p, "/v3/")] = r
		}
	}
	for _, m := range desc.Methods {
		add(m.MethodName, func(call *jsonCall) error {
			resp, err := m.Handler(impl, call.ctx, call.RecvMsg, s.unary)
			if err != nil {
				return err
			}
			return call.SendMsg(resp)
		})
	}
	for _, m := range desc.Streams {
		info := &grpc.StreamServerInfo{FullMethod: "/" + desc.ServiceName + "/" + m.StreamName}
		add(m.StreamName, func(call *jsonCall) error {
			call.streams = true
			return s.stream(impl, call, info, m.Handler)
		})
	}
}

// annotatedPaths reads the paths from the options google.api.http in the descriptor of a service.
func annotatedPaths(all protoreflect.ServiceDescriptors, service string) func(method string) []string {
	methods := all.ByName(protoreflect.FullName(service).Name()).Methods()
	return func(method string) (paths []string) {
		rule, _ := proto.GetExtension(methods.ByName(protoreflect.Name(method)).Options(), annotations.E_Http).(*annotations.HttpRule)
		for _, r := range append([]*annotations.HttpRule{rule}, rule.GetAdditionalBindings()...) {
			if r.GetPost() != "" {
				paths = append(paths, r.GetPost())
			}
		}
		return paths
	}
}

// ServeHTTP serves the JSON gateway below /v3, /v3beta and /v3alpha, and the probes /livez and /readyz.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	first, rest, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	if first == "livez" || first == "readyz" {
		s.serveProbe(w, r, first == "readyz")
		return
	}
	md := metadata.Pairs(
		rpctypes.TokenFieldNameGRPC, cmp.Or(r.Header.Get("Authorization"), r.Header.Get("Grpc-Metadata-Token")),
		rpctypes.MetadataRequireLeaderKey, r.Header.Get("Grpc-Metadata-Hasleader"),
	)
	call := &jsonCall{ctx: metadata.NewIncomingContext(r.Context(), md), w: w}
	// Base64 and the names of the fields make a request larger.
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 2*int64(s.cfg.MaxRequestBytes+transportSlack)))
	if len(bytes.TrimSpace(body)) == 0 {
		body = []byte("{}")
	}
	call.requests = json.NewDecoder(bytes.NewReader(body))
	_, tooLarge := errors.AsType[*http.MaxBytesError](err)
	switch serve := s.routes[rest]; {
	case serve == nil || s.cfg.NoGateway:
		err = status.Error(codes.NotFound, "Not Found")
	case r.Method != http.MethodPost:
		err = status.Error(codes.Unimplemented, "Method Not Allowed")
	case tooLarge:
		err = rpctypes.ErrGRPCRequestTooLarge
	case err != nil:
		err = status.Error(codes.InvalidArgument, err.Error())
	default:
		_ = http.NewResponseController(w).SetWriteDeadline(time.Time{}) // a lock or a watch may wait for long
		err = serve(call)
	}
	if err != nil {
		call.fail(status.Convert(err))
	}
}

// A jsonCall is a call of the gateway as a grpc.ServerStream. The body has all its requests.
type jsonCall struct {
	ctx      context.Context
	w        http.ResponseWriter
	requests *json.Decoder
	streams  bool // each response is a line with the key "result" or "error"
	started  bool
}

func (c *jsonCall) Context() context.Context   { return c.ctx }
func (*jsonCall) SetHeader(metadata.MD) error  { return nil }
func (*jsonCall) SendHeader(metadata.MD) error { return nil }
func (*jsonCall) SetTrailer(metadata.MD)       {}

func (c *jsonCall) RecvMsg(m any) error {
	var text json.RawMessage
	err := c.requests.Decode(&text)
	if err == nil {
		err = protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(text, m.(proto.Message))
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	return err
}

func (c *jsonCall) SendMsg(m any) error {
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m.(proto.Message))
	if err != nil {
		return err
	}
	if c.streams {
		return c.write(http.StatusOK, map[string]json.RawMessage{"result": text})
	}
	return c.write(http.StatusOK, json.RawMessage(text))
}

// writeTimeout ends a call whose client does not read.
const writeTimeout = 2 * time.Minute

// write sends one line of JSON. In a stream, each line is one chunk: Patroni relies on that.
func (c *jsonCall) write(code int, v any) error {
	line, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if !c.started {
		c.started = true
		c.w.Header().Set("Content-Type", "application/json")
		c.w.WriteHeader(code)
	}
	control := http.NewResponseController(c.w)
	_ = control.SetWriteDeadline(time.Now().Add(writeTimeout)) // not all servers have deadlines
	if _, err = c.w.Write(append(line, '\n')); err == nil && c.streams {
		err = control.Flush()
		_ = control.SetWriteDeadline(time.Time{})
	}
	if err != nil {
		return status.Error(codes.Canceled, err.Error())
	}
	return nil
}

var httpCodes = map[codes.Code]int{
	codes.Canceled: 499, codes.InvalidArgument: 400, codes.DeadlineExceeded: 504, codes.NotFound: 404,
	codes.PermissionDenied: 403, codes.ResourceExhausted: 429, codes.FailedPrecondition: 400, codes.OutOfRange: 400,
	codes.Unimplemented: 501, codes.Unavailable: 503, codes.Unauthenticated: 401,
}

// fail sends the fields of etcd 3.5 and of later versions: clients read one or the other.
func (c *jsonCall) fail(st *status.Status) {
	code := cmp.Or(httpCodes[st.Code()], http.StatusInternalServerError)
	body := map[string]any{"code": st.Code(), "message": st.Message()}
	if c.streams {
		body["grpc_code"], body["http_code"], body["http_status"] = st.Code(), code, http.StatusText(code)
		body = map[string]any{"error": body}
	} else {
		body["error"] = st.Message()
	}
	_ = c.write(code, body) // fails if the client has disconnected
}

// serveProbe serves /livez and /readyz, or one check below them. The probes need no user.
func (s *Server) serveProbe(w http.ResponseWriter, r *http.Request, readiness bool) {
	ctx, cancel := context.WithTimeout(r.Context(), 3*s.electionTimeout())
	defer cancel()
	checks := []struct {
		name string
		run  func() error
	}{
		{"serializable_read", func() error {
			if !readiness && !s.hasCaughtUp() { // a restart would not help
				return nil
			}
			_, err := s.store.Range(ctx, mvcc.Range{Span: mvcc.Key("health"), Serializable: true})
			return err
		}},
		{"linearizable_read", func() error { return s.store.Sync(ctx) }},
		{"v3_api", func() error { return s.awaitLevel(ctx) }},
		{"data_corruption", func() error { return failIf(s.Alarmed("NOSPACE") != "", "alarm activated: CORRUPT") }},
		{"non_learner", func() error {
			self, _ := s.member(s.cfg.Member.Status().ID)
			return failIf(self.Learner, "not supported for learner")
		}},
	}
	if !readiness {
		checks = checks[:1]
	}
	var report strings.Builder
	only, failed := path.Base(r.URL.Path), false
	all := only == "livez" || only == "readyz"
	for _, check := range checks {
		if !all && check.name != only || slices.Contains(r.URL.Query()["exclude"], check.name) {
			continue
		}
		if err := check.run(); err != nil {
			failed = true
			fmt.Fprintf(&report, "[-]%s failed: %v\n", check.name, err)
		} else {
			fmt.Fprintf(&report, "[+]%s ok\n", check.name)
		}
	}
	switch {
	case failed:
		http.Error(w, report.String(), http.StatusServiceUnavailable)
	case !all && report.Len() == 0:
		http.NotFound(w, r)
	case r.URL.Query().Has("verbose"):
		fmt.Fprintln(w, report.String()+"ok")
	default:
		fmt.Fprintln(w, "ok")
	}
}

func failIf(failed bool, reason string) error {
	if failed {
		return errors.New(reason)
	}
	return nil
}
