package discovery

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/kv"
)

// ServerConfig configures a Server. Store and Keys are required.
type ServerConfig struct {
	// Store contains the tokens.
	Store kv.Store
	// Keys serves /v2/keys of the same store. It can be an API of kv/httpapi or a reverse proxy.
	Keys http.Handler
	// URL is the URL of the service. /new returns URL/TOKEN. Default: scheme and host of the
	// request. Set it if the service is behind an https proxy.
	URL string
	// Metrics serves GET /metrics. Default: status 404.
	Metrics http.Handler
	// Logger receives errors. Default: no logging.
	Logger *slog.Logger
}

// Server is a discovery service. It is an http.Handler.
type Server struct {
	cfg ServerConfig
	mux *http.ServeMux
}

// documentation is the URL to which the root page redirects.
const documentation = "https://etcd.io/docs/v2.3/clustering/#discovery"

const (
	defaultSize = 3
	tokenBytes  = 16
)

// NewServer returns a Server.
func NewServer(cfg ServerConfig) *Server {
	cfg.URL = strings.TrimSuffix(cfg.URL, "/")
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	s := &Server{cfg: cfg, mux: http.NewServeMux()}
	s.mux.HandleFunc("/new", s.serveNew)
	s.mux.HandleFunc("GET /health", s.serveHealth)
	s.mux.HandleFunc("GET /robots.txt", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "User-agent: *\nDisallow: /\n")
	})
	s.mux.Handle("/{$}", http.RedirectHandler(documentation, http.StatusMovedPermanently))
	s.mux.HandleFunc("/{token}", s.serveToken("GET", "PUT"))
	s.mux.HandleFunc("/{token}/{$}", s.serveToken("GET", "PUT"))
	s.mux.HandleFunc("/{token}/{member}", s.serveToken("GET", "PUT", "DELETE"))
	s.mux.HandleFunc("/{token}/_config/size", s.serveToken("GET"))
	if cfg.Metrics != nil {
		s.mux.Handle("GET /metrics", cfg.Metrics)
	}
	return s
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.mux.ServeHTTP(w, r) }

// serveNew creates a token and sends its URL.
func (s *Server) serveNew(w http.ResponseWriter, r *http.Request) {
	size := defaultSize
	if v := r.FormValue("size"); v != "" {
		var err error
		if size, err = strconv.Atoi(v); err == nil && size < 1 {
			err = fmt.Errorf("the size of a cluster cannot be %d", size)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
	}
	token, err := s.newToken(r.Context(), size)
	if err != nil {
		s.cfg.Logger.Error("cannot create a token", "err", err)
		http.Error(w, "Unable to generate token", http.StatusBadRequest)
		return
	}
	_, _ = io.WriteString(w, cmp.Or(s.cfg.URL, requestURL(r))+"/"+token)
}

// requestURL returns the URL of this service as the client knows it.
func requestURL(r *http.Request) string {
	if r.TLS != nil {
		return "https://" + r.Host
	}
	return "http://" + r.Host
}

func (s *Server) newToken(ctx context.Context, size int) (string, error) {
	b := make([]byte, tokenBytes)
	_, _ = rand.Read(b) // never fails
	token := hex.EncodeToString(b)
	_, err := s.cfg.Store.Create(ctx, kv.Join(registry, token, configDir, "size"), strconv.Itoa(size), kv.CreateOptions{})
	return token, err
}

// serveHealth creates and deletes a token, and reports whether that works.
func (s *Server) serveHealth(w http.ResponseWriter, r *http.Request) {
	token, err := s.newToken(r.Context(), defaultSize)
	if err == nil {
		_, err = s.cfg.Store.Delete(r.Context(), kv.Join(registry, token), kv.DeleteOptions{Recursive: true})
	}
	if err != nil {
		s.cfg.Logger.Error("health check failed", "err", err)
		http.Error(w, "health check failed: "+err.Error(), http.StatusInternalServerError)
		return
	}
	_, _ = io.WriteString(w, "OK")
}

var tokenPattern = regexp.MustCompile(`^[0-9a-f]{32}$`)

// serveToken forwards a request for a token to cfg.Keys.
func (s *Server) serveToken(methods ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !tokenPattern.MatchString(r.PathValue("token")):
			http.NotFound(w, r)
		case !slices.Contains(methods, r.Method):
			w.Header().Set("Allow", strings.Join(methods, ","))
			http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
		default:
			to := r.Clone(r.Context())
			to.URL.Path, to.URL.RawPath = keysPath+registry+strings.TrimSuffix(r.URL.Path, "/"), ""
			s.cfg.Keys.ServeHTTP(w, to)
		}
	}
}
