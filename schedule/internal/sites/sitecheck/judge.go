// Package sitecheck finds out whether a site answers. It has three sources, and writes to no store:
//
//	visits  the proxy of each machine counts the requests of the visitors, and their results
//	root    each machine asks its own instances for the root of the site
//	way     each machine asks the proxy of another one at its real port, with the name of a site
//
// Visits find a fault of any path, but a site may have none, or only those of a monitor. The root is always there,
// and a status such as 404 counts as an answer. [Judge] needs both to be good.
// No probe counts as a visit, and none repeats the request of a visitor.
package sitecheck

import (
	"net/http"
	"slices"
	"time"
)

// Window is the time for which a visit counts.
const Window = 30 * time.Second

const (
	// minErrors keeps a single error from deciding.
	minErrors = 3
	// minWaiting is the same for requests without a response, which may only be slow.
	minWaiting = 5
)

// Report is what one machine knows. Other versions read it as JSON.
type Report struct {
	// Sites is by unit.Frontend.String. It lacks the sites about which the machine knows nothing.
	Sites map[string]SiteReport `json:",omitempty"`
	Ways  []WayReport           `json:",omitempty"`
}

// SiteReport is what one machine knows about a site.
type SiteReport struct {
	// Visits are those of the last Window.
	Visits Visits `json:",omitzero"`
	// Instances are those of the machine that get requests.
	Instances []Instance `json:",omitempty"`
	// RootHasWorked is true if an instance of the machine has answered a probe at some time.
	RootHasWorked bool `json:",omitempty"`
}

// Instance is the state of the root of one copy of a unit.
type Instance struct {
	Unit    string
	Machine string // its ID
	// Result is zero until the first answer, or the second failure.
	Result Result `json:",omitzero"`
	// IsNew is true if it has started or recovered within the last Window.
	IsNew bool `json:",omitempty"`
}

// Reason tells why a site does not answer.
type Reason int

// The reasons.
const (
	Answers       Reason = iota
	VisitsFail           // nearly all requests of the visitors fail
	RootFails            // no instance answers a probe
	InstanceFails        // some instances answer a probe, and others do not
	RootErrs             // like RootFails, but the root has only ever had the status 500, so the rest of an API may work
	Untried              // the first probes are still open, and no visits show that the site works
)

// Verdict is the result of Judge.
type Verdict struct {
	Reason Reason
	Visits Visits // of all machines
	Failed []Instance
}

// Judge decides from the reports of all machines whether a site answers. isUpdated is true if a unit behind the
// site has got another version within the last Window, so that the visits may have met the earlier one.
func Judge(reports []SiteReport, isUpdated bool) Verdict {
	var v Verdict
	var working []Instance
	rootHasWorked := false
	for _, r := range reports {
		v.Visits = v.Visits.Add(r.Visits)
		rootHasWorked = rootHasWorked || r.RootHasWorked
		for _, i := range r.Instances {
			if i.Result.Fails() {
				v.Failed = append(v.Failed, i)
			} else {
				working = append(working, i)
			}
		}
	}
	rootSucceeds := slices.ContainsFunc(working, func(i Instance) bool { return i.Result.Succeeds() })
	visitsAreOld := isUpdated || slices.ContainsFunc(working, func(i Instance) bool { return i.IsNew })
	othersAnswer := slices.ContainsFunc(working, func(i Instance) bool { return i.Result != Result{} })
	visitsSucceed := v.Visits.Successes >= minErrors && v.Visits.Successes > 2*v.Visits.Errors // a file such as favicon.ico proves nothing
	mayLackRoot := v.Failed != nil && !rootHasWorked && v.Failed[0].Result.Status == http.StatusInternalServerError
	switch {
	case v.Failed != nil && othersAnswer:
		v.Reason = InstanceFails
	case !visitsAreOld && DoVisitsFail(v.Visits, rootSucceeds, Window/3):
		v.Reason = VisitsFail
	case mayLackRoot:
		v.Reason = RootErrs
	case v.Failed != nil:
		v.Reason = RootFails
	case working != nil && !othersAnswer && !visitsSucceed:
		v.Reason = Untried
	}
	return v
}

// DoVisitsFail reports whether nine of ten requests have failed or hang. One client that repeats one request does
// not count while there is a sign that the rest of the site works.
//
// Requests that only wait must have kept coming for minSpread. Clients that poll all return at once after a restart.
func DoVisitsFail(v Visits, rootSucceeds bool, minSpread time.Duration) bool {
	haveFailed := min(v.Errors, v.Requests) >= minErrors
	hang := v.Requests-v.Answers >= minWaiting && v.Spread >= minSpread
	areEnough := haveFailed || hang
	if !areEnough || v.Answers*10 > v.Requests {
		return false
	}
	for _, page := range v.Pages {
		if isDominant := page.Requests*5 >= v.Requests*4; isDominant {
			othersHaveWorked := v.HasWorked && !page.HasWorked
			return !rootSucceeds && v.Successes == 0 && !othersHaveWorked
		}
	}
	return true
}
