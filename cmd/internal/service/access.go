package service

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/strakeproject/strake/raftstore/httppeer"
)

// AccessFiles are the values of --token-file, --tls-certfile, --tls-keyfile and --tls-cafile.
type AccessFiles struct{ Token, Cert, Key, CA string }

// Access protects an API on TCP.
type Access struct {
	Server, Client *tls.Config // nil without TLS
	Token          string
}

// LoadAccess reads the files that are set. With a CA, the server requires client certificates.
func LoadAccess(f AccessFiles, log *slog.Logger) (a Access, err error) {
	if f.Token != "" {
		token, err := os.ReadFile(f.Token)
		if err != nil {
			return a, err
		}
		if a.Token = string(bytes.TrimSpace(token)); a.Token == "" {
			return a, fmt.Errorf("%s contains no token", f.Token)
		}
	}
	if f.Cert == "" && f.CA != "" {
		return a, errors.New("--tls-cafile needs --tls-certfile and --tls-keyfile")
	}
	if f.Cert != "" {
		files, err := httppeer.LoadTLS(httppeer.TLSConfig{
			CertFile: f.Cert, KeyFile: f.Key, CAFile: f.CA,
			AllowAnonymous: f.CA == "", ForClients: true, Logger: log,
		})
		if err != nil {
			return a, fmt.Errorf("--tls-certfile: %w", err)
		}
		a.Server, a.Client = files.Server(), files.Client()
	}
	return a, nil
}
