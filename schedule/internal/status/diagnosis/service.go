//go:build linux

package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/ingress"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// ServiceStatus is the state of a frontend.
type ServiceStatus struct {
	record.Service
	// Certificate is set for a Host.
	Certificate *ingress.Certificate
	// Holders are the names of the machines that have its floating address. Judge sets them.
	Holders []string

	problems, warnings []record.Finding
	isHeld             bool
}

// HasProblem reports whether Judge has found a problem of the service.
func (s ServiceStatus) HasProblem() bool { return len(s.problems) > 0 }

// Answers reports whether clients get answers: the service has a backend, and no problem except of its certificate.
func (s ServiceStatus) Answers() bool {
	isFault := func(n record.Finding) bool { return !code.Of(n.Code).IsAboutCertificate }
	hasTarget := s.Backends != nil || s.Redirect != "" || s.isHeld
	return hasTarget && !slices.ContainsFunc(s.problems, isFault)
}

// https returns nil while HTTPS is off.
func (s Status) https() *router.ACME {
	i := slices.IndexFunc(s.Fleet.Units, func(u record.UnitSummary) bool { return u.Name == router.ProxyUnit })
	if i < 0 {
		return nil
	}
	inFile := router.ReadACME(s.Fleet.Units[i].Unit)
	if inFile != nil && s.HTTPS != nil {
		return &s.HTTPS.ACME
	}
	return inFile
}

// judgeServices completes s.Services with the reports of the machines, and returns all findings.
func (s Status) judgeServices(now time.Time) (all []record.Finding) {
	faults := s.wayFaults()
	for i := range s.Services {
		service := &s.Services[i]
		service.isHeld = s.isHeld(service.Service)
		switch {
		case service.Conflict != "" && s.isPassing(service.Frontend):
			service.Certificate = nil
		case service.Conflict != "":
			service.fail(code.ServiceConflict, fmt.Sprintf("%s of %s is not served: %s", service.Frontend, service.Owner, service.Conflict), "Change Expose=, Host= or Ports= in one of the units.")
			service.Certificate = nil
		case s.IsDrill(): // it holds no address, and orders no certificate
		case service.Stopped: // a user has asked for the 503, and the certificate matters again with the start
		case service.Host != "":
			s.judgeHost(service, now)
		case service.Addr.IsValid():
			s.judgeAddress(service)
		}
		isServed := service.Conflict == "" && !service.Stopped
		if isServed {
			s.judgeTraffic(service)
		}
		if isServed && service.Host != "" && s.https() != nil {
			s.judgeSite(service, now)
			s.judgeWays(service, faults)
		}
		for _, n := range service.problems {
			n.Frontends = []unit.Frontend{service.Frontend}
			all = merge(all, n) // the ports of an address share its problem
		}
		for _, n := range service.warnings {
			all = merge(all, n)
		}
	}
	for _, m := range s.Machines {
		if m.Traffic == nil || m.Traffic.Proxy == "" {
			continue
		}
		isReported := m.Conditions[record.CannotServe] == m.Traffic.Proxy
		if !isReported {
			text := fmt.Sprintf("HTTPS on %s: %s", m.Name, m.Traffic.Proxy)
			all = append(all, machineProblem(code.ProxyFailed, m.Name, text, "See: fleetctl status "+router.ProxyUnit))
		}
	}
	return slices.Concat(all, s.leaseWarnings(), planned.SoleWriterFindings(s.Fleet.Units))
}

// isPassing reports whether a release under way may be passing a frontend to another unit.
func (s Status) isPassing(f unit.Frontend) bool {
	return slices.ContainsFunc(s.Fleet.Releases, func(r record.Release) bool {
		return r.IsUnderWay() && slices.ContainsFunc(s.Fleet.Units, func(u record.UnitSummary) bool {
			return u.Application == r.Application && layout.HasFrontend(u.Unit, f)
		})
	})
}

func (s *ServiceStatus) fail(kind record.FindingCode, text, advice string) {
	s.problems = append(s.problems, record.Finding{Code: kind, Subject: s.String(), Text: text, Advice: advice, Problem: true})
}

// failName is like fail, for a problem that all paths of a name share.
func (s *ServiceStatus) failName(kind record.FindingCode, text, advice string) {
	s.problems = append(s.problems, record.Finding{Code: kind, Subject: s.nameURL(), Text: text, Advice: advice, Problem: true})
}

func (s *ServiceStatus) warn(kind record.FindingCode, text, advice string) {
	s.warnings = append(s.warnings, record.Finding{Code: kind, Subject: s.nameURL(), Text: text, Advice: advice})
}

func (s *ServiceStatus) nameURL() string { return unit.Frontend{Host: s.Host}.String() }

// judgeTraffic adds the problems that the machines have with a service.
func (s Status) judgeTraffic(service *ServiceStatus) {
	isProxied := service.Host != "" && service.Redirect == "" && s.https() != nil
	for _, m := range s.Machines {
		if m.Traffic == nil {
			continue
		}
		reason := m.Traffic.Problems[service.String()]
		wantsBackend := isProxied || reason != ""
		switch {
		case wantsBackend && service.Backends == nil && !service.isHeld:
			text := fmt.Sprintf("%s has no backend, because no instance of %s works", service.Frontend, service.Owner)
			service.fail(code.ServiceNoBackend, text, "See: fleetctl list-units")
			return
		case reason != "":
			service.problems = append(service.problems, record.Finding{
				Code:    code.ServiceFailed,
				Subject: service.String(),
				Machine: m.Name,
				Text:    fmt.Sprintf("%s on %s: %s", service.Frontend, m.Name, reason),
				Advice:  "On that machine, see: ss -ltnp, and journalctl -u strake",
				Problem: true,
			})
		}
	}
}

// isHeld reports whether a proxy holds the requests of a service.
func (s Status) isHeld(service record.Service) bool {
	return slices.ContainsFunc(s.Machines, func(m MachineStatus) bool {
		if m.Traffic == nil {
			return false
		}
		_, isHeld := m.Traffic.HeldSites[service.String()]
		return isHeld
	})
}

func (s Status) judgeAddress(service *ServiceStatus) {
	addr, cause := service.Addr, ""
	for _, m := range s.Machines {
		if m.Traffic == nil {
			continue
		}
		if slices.Contains(m.Traffic.Held, addr) {
			service.Holders = append(service.Holders, m.Name)
		} else if text := m.Traffic.Obstacles[addr]; text != "" {
			cause = cmp.Or(cause, fmt.Sprintf(": %s reports: %s", m.Name, text))
		}
	}
	fail := func(kind record.FindingCode, text, advice string) {
		service.problems = append(service.problems, record.Finding{Code: kind, Subject: addr.String(), Text: text, Advice: advice, Problem: true})
	}
	switch {
	case len(service.Holders) > 1:
		fail(code.AddressHeldTwice, fmt.Sprintf("%s both hold the address %s", strings.Join(service.Holders, " and "), addr), "They do not hear each other. A floating address needs one Ethernet segment.")
	case len(service.Holders) == 1:
	case !traffic.HasSubnet(s.Fleet.Machines, addr):
		fail(code.AddressNoHolder, fmt.Sprintf("no machine holds the address %s: it is in the subnet of no machine", addr), "Use a free address in the subnet of the machines, or a port without an address.")
	default:
		fail(code.AddressNoHolder, fmt.Sprintf("no machine holds the address %s%s", addr, cause), "The address must be free, and outside the range of the DHCP server.")
	}
}

// ExpiryWarning is how long before its end a certificate that nothing renews gets a warning.
const ExpiryWarning = 14 * 24 * time.Hour

func (s Status) judgeHost(service *ServiceStatus, now time.Time) {
	h, c := s.https(), service.Certificate
	about := "the certificate of " + service.Host
	setOwn := "To set one, run: fleetctl secret set " + cmp.Or(c.Secret, ingress.SecretName(service.Host)) + " <key-and-chain.pem"
	isMissing := c.Expires.IsZero() && c.Problem == ""
	isOrdered := !c.Own || c.Problem != ""                                    // an expired certificate of another name does not hold an order back
	isOverdue := !c.Renews.IsZero() && now.Sub(c.Renews) > c.Expires.Sub(now) // half of the time for a renewal has passed
	switch {
	case h == nil && slices.ContainsFunc(s.Fleet.Units, func(u record.UnitSummary) bool { return router.IsProxy(u.Unit) }):
		service.fail(code.HTTPSOff, service.String()+" is not served: "+router.ProxyUnit+" is stopped", "Run: fleetctl start "+router.ProxyUnit)
	case h == nil:
		service.fail(code.HTTPSOff, service.String()+" is not served: HTTPS is off", "Install the package haproxy on all machines, and run: strake https ADDRESS --acme EMAIL")
	case isMissing && strings.HasPrefix(service.Host, "*"):
		service.failName(code.CertificateMissing, service.Host+" has no certificate, and clients get a self-signed one",
			"A wildcard needs a DNS-01 challenge, which a program such as lego answers.\n  "+setOwn)
	case c.Failure != "" && h.Email != "" && isOrdered:
		what := fmt.Sprintf("the order of %s has failed: %s", about, strings.ReplaceAll(c.Failure, "\n", " "))
		advice := "The CA must reach the name at port 80. The next try is at " + c.NextTry.Local().Format(time.DateTime) +
			", or when the name gets other addresses.\n  To try earlier, apply the folder again, or run: strake https"
		switch ends := "; the old one ends " + c.Expires.Local().Format(time.DateTime); {
		case c.Problem != "" || c.Expires.IsZero():
			service.failName(code.CertificateRefused, what, advice)
		case isOverdue:
			service.failName(code.CertificateRefused, what+ends, advice)
		default:
			service.warn(code.CertificateRefused, what+ends, advice)
		}
	case c.Problem != "" && h.Email != "" && !c.Own:
		service.failName(code.CertificateInvalid, about+": "+c.Problem, "A new one is being ordered. Wait two minutes.")
	case c.Problem != "":
		service.failName(code.CertificateInvalid, about+": "+c.Problem, setOwn)
	case c.Expires.IsZero() && h.Email != "":
		service.failName(code.CertificateMissing, about+" is being ordered, and clients get a self-signed one", "Wait a minute.")
	case c.Expires.IsZero():
		service.failName(code.CertificateMissing, service.Host+" has no certificate, and clients get a self-signed one", setOwn+"\n  Or run strake https again, with --acme.")
	case isOverdue && h.Email != "":
		service.failName(code.CertificateEnds, about+" is not renewed, and ends "+c.Expires.Local().Format(time.DateTime), "On each machine, see: journalctl -u strake")
	case (c.Own || h.Email == "") && c.Expires.Sub(now) < ExpiryWarning:
		service.warn(code.CertificateEnds, about+" ends "+c.Expires.Local().Format(time.DateTime)+", and nothing renews it", setOwn)
	}
}
