package dns

import (
	"context"
	"net/netip"
	"time"

	"github.com/miekg/dns"

	"github.com/strakeproject/strake/unit"
)

// This file stands in for Docker's resolver at 127.0.0.11. A program that asks there, such as nginx, knows no search
// domains. So the server completes a name for it, and passes all other names on.

// forwardTimeout limits the wait for all servers of one query.
const forwardTimeout = 4 * time.Second

// resolve answers the query of a container from Config.Containers. It refuses other clients.
func (z *zone) resolve(w dns.ResponseWriter, query, reply *dns.Msg) {
	reply.Rcode = dns.RcodeRefused
	from, err := netip.ParseAddrPort(w.RemoteAddr().String())
	if err != nil || z.containers == nil {
		return
	}
	networks, servers := z.containers(from.Addr().Unmap())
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
