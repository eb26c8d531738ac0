package server_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/proxy"
	"github.com/strakeproject/strake/kv/rpc"
	"github.com/strakeproject/strake/kv/server"
)

func TestARefusedSettingIsNamedByItsField(t *testing.T) {
	for want, cfg := range map[string]server.Config{
		"set PeerTLS of the server": {Member: member.Config{PeerCAFile: "ca.pem"}},
		"ClientCertAuth have no":    {V3: rpc.Config{ClientCertAuth: true}},
		"ProxyConfig.File":          {ProxyConfig: proxy.Config{File: "cluster"}},
		"ClientTLS.CRLFile: ":       {ClientTLS: server.TLS{CRLFile: "missing.pem"}},
		"ClientTLS.ClientCertAuth needs ClientTLS.CAFile": {
			ListenClientURLs: []string{"https://127.0.0.1:0"}, ClientTLS: server.TLS{Auto: true, ClientCertAuth: true},
		},
	} {
		cfg.Member.DataDir = t.TempDir()
		if err := server.New(cfg).Run(t.Context()); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "--") {
			t.Errorf("got %v, want an error with %q and without a flag", err, want)
		}
	}
}
