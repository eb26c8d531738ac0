//go:build linux

package node

import (
	"crypto/tls"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
	"github.com/strakeproject/strake/schedule/record"
)

// serverTLS serves Config.PageCertificate to the clients that ask for one of its names. Machines ask for none.
// Each such handshake reads the files, so a renewal needs no restart.
func (n *Node) serverTLS() *tls.Config {
	c := n.id.Server(tls.VerifyClientCertIfGiven)
	ofMachine := c.GetCertificate
	c.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		if hello.ServerName != "" && n.cfg.PageCertificate != "" {
			own, err := tls.LoadX509KeyPair(n.cfg.PageCertificate, n.cfg.PageKey) // the status reports an error
			if err == nil && own.Leaf.VerifyHostname(hello.ServerName) == nil {
				return &own, nil
			}
		}
		return ofMachine(hello)
	}
	return c
}

func (n *Node) certificateWarnings() []record.Finding {
	if n.cfg.PageCertificate == "" {
		return nil
	}
	name := n.id.Self().Name
	warn := func(fault string) []record.Finding {
		text := "the certificate of the web page on " + name + " " + fault
		advice := "Replace " + n.cfg.PageCertificate + " and its key. That needs no restart."
		return []record.Finding{diagnosis.MachineWarning(code.PageCertificate, name, text, advice)}
	}
	switch own, err := tls.LoadX509KeyPair(n.cfg.PageCertificate, n.cfg.PageKey); {
	case err != nil:
		return warn("is unusable: " + err.Error())
	case len(own.Leaf.DNSNames) == 0:
		return warn("has no host name, so no browser gets it")
	case time.Until(own.Leaf.NotAfter) < diagnosis.ExpiryWarning:
		return warn("is valid only until " + own.Leaf.NotAfter.Local().Format(time.DateTime))
	}
	return nil
}
