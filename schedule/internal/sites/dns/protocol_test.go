package dns_test

import (
	"testing"
	"time"

	wire "github.com/miekg/dns"
)

func TestOtherClassesAndEDNSVersionsGetNoRecords(t *testing.T) {
	c := newCluster(t)
	for _, q := range []struct {
		class          uint16
		version        uint8
		rcode, records int
	}{{wire.ClassINET, 0, wire.RcodeSuccess, 1}, {wire.ClassCHAOS, 0, wire.RcodeRefused, 0}, {wire.ClassINET, 1, wire.RcodeBadVers, 0}} {
		query := new(wire.Msg).SetQuestion("x.", wire.TypeSOA).SetEdns0(1232, false)
		query.Question[0].Qclass = q.class
		query.IsEdns0().SetVersion(q.version)
		reply, _, err := (&wire.Client{Timeout: time.Minute}).Exchange(query, c.address["udp"])
		if c.ok(err); reply.Rcode != q.rcode || len(reply.Answer) != q.records || reply.IsEdns0().Version() != 0 {
			t.Errorf("%+v: got %v", q, reply)
		}
	}
}
