package dns

import (
	"context"
	"net/netip"
	"time"

	"github.com/miekg/dns"

	"github.com/strakeproject/strake/unit"
)

// Resolver stands in for Docker's resolver at 127.0.0.11. A program that asks there, such as nginx, knows no search
// domains. So the server completes a name for it, and passes all other names on.
type Resolver struct {
	// Client returns the networks of the container with an address, and the DNS servers for all other names. For other
	// clients it returns nothing. Required.
	Client func(netip.Addr) (networks []string, servers []netip.Addr)
}

// forwardTimeout limits the wait for all servers of one query.
const forwardTimeout = 4 * time.Second

// resolve answers the query of a client of the Resolver. It refuses other clients.
func (z *zone) resolve(w dns.ResponseWriter, query, reply *dns.Msg) {
	reply.Rcode = dns.RcodeRefused
	from, err := netip.ParseAddrPort(w.RemoteAddr().String())
	if err != nil || z.resolver == nil {
		return
	}
	networks, servers := z.resolver.Client(from.Addr().Unmap())
	if len(networks)+len(servers) == 0 {
		return
	}
	reply.Rcode = dns.RcodeSuccess
	reply.RecursionAvailable = true
	if !z.complete(reply, query.Question[0], networks) {
		forward(reply, query, w.LocalAddr().Network(), servers)
	}
}

// complete answers from the first network that has the name.
func (z *zone) complete(reply *dns.Msg, q dns.Question, networks []string) bool {
	for _, network := range networks {
		long := q
		long.Name += unit.Network{Name: network}.Domain(z.origin)
		var found dns.Msg
		found.Id = reply.Id
		z.answer(&found, long)
		if found.Rcode != dns.RcodeSuccess {
			continue
		}
		for _, record := range found.Answer {
			record = dns.Copy(record)
			record.Header().Name = q.Name
			reply.Answer = append(reply.Answer, record)
		}
		return true
	}
	return false
}

// forward takes the answer of the first server that has the name, or else that of the last one.
func forward(reply, query *dns.Msg, protocol string, servers []netip.Addr) {
	ctx, cancel := context.WithTimeout(context.Background(), forwardTimeout)
	defer cancel()
	client := dns.Client{Net: protocol, Timeout: forwardTimeout}
	reply.Rcode = dns.RcodeNameError
	for _, server := range servers {
		answer, _, err := client.ExchangeContext(ctx, query, netip.AddrPortFrom(server, 53).String())
		if err != nil {
			answer = new(dns.Msg).SetRcode(query, dns.RcodeServerFailure)
		}
		reply.Rcode = answer.Rcode
		reply.Truncated = answer.Truncated
		reply.Answer = answer.Answer
		reply.Ns = answer.Ns
		if answer.Rcode == dns.RcodeSuccess {
			return
		}
	}
}
