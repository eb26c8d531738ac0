//go:build linux

package node

import (
	"crypto/tls"
	"fmt"
	"time"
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

func (n *Node) certificateWarnings() []Problem {
	if n.cfg.PageCertificate == "" {
		return nil
	}
	about, advice := "the certificate of the web page on "+n.id.Self().Name, "Replace "+n.cfg.PageCertificate+" and its key. That needs no restart."
	switch own, err := tls.LoadX509KeyPair(n.cfg.PageCertificate, n.cfg.PageKey); {
	case err != nil:
		return []Problem{{fmt.Sprintf("%s is unusable: %v", about, err), advice}}
	case len(own.Leaf.DNSNames) == 0:
		return []Problem{{about + " has no host name, so no browser gets it", advice}}
	case time.Until(own.Leaf.NotAfter) < expiryWarning:
		return []Problem{{about + " is valid only until " + own.Leaf.NotAfter.Local().Format(time.DateTime), advice}}
	}
	return nil
}
