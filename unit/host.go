package unit

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

const (
	// maxHost leaves room for the prefix of the secret that has the certificate.
	maxHost     = 124
	maxHostPath = 124

	redirectArrow = "->"
	// proxyPath is answered by the proxy itself.
	proxyPath = "/.well-known/strake"
)

var (
	hostName    = lazy.Regexp(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)
	pathSegment = lazy.Regexp(`^[A-Za-z0-9._-]+$`)

	errHostSyntax = fmt.Errorf("is not NAME[:TARGET], such as shop.example.com, *.example.com or shop.example.com/api:8080: "+
		"a name has up to %d ASCII letters, digits, hyphens and dots", maxHost)
)

// hosts reads Host=.
func (r *optionReader) hosts(o *Options) {
	var sites []Route
	var redirects []value
	add := func(v value, route Route, err error) {
		route.Line = v.line
		if err == nil {
			err = r.addRoute(o, route)
		}
		if err != nil {
			r.fail(v, "%q %v", v.text, err)
		}
	}
	for _, v := range r.newFields("Host") {
		if strings.Contains(v.text, redirectArrow) {
			redirects = append(redirects, v)
			continue
		}
		route, err := parseSite(v.text)
		sites = append(sites, route)
		add(v, route, err)
	}
	if r.err != nil { // a redirect would repeat the error of its destination
		return
	}
	for _, v := range redirects {
		route, err := parseRedirect(v.text, sites)
		if errors.Is(err, errNoDestination) && r.name.IsTemplate() {
			continue // the destination may have a specifier; each instance is checked
		}
		add(v, route, err)
	}
}

// lostHosts reads LostHost=, which the cluster writes when another application takes over a site. Its values are the
// Host and the Path of a Frontend.
func (r *optionReader) lostHosts(o *Options) {
	for _, v := range r.newFields("LostHost") {
		o.Routes = slices.DeleteFunc(o.Routes, func(route Route) bool { return route.Host+route.Path == v.text })
	}
	if len(o.Routes) == 0 {
		o.Routes = nil
	}
}

var errNoDestination = errors.New("must redirect to a name that this unit serves, as in Host=example.com www.example.com->example.com")

// parseRedirect parses "NAME->NAME", which must end at one of the sites. The route gets the target of that site,
// so it needs no port of its own.
func parseRedirect(text string, sites []Route) (Route, error) {
	from, to, _ := strings.Cut(text, redirectArrow)
	source, errSource := parseHostName(from)
	destination, errDestination := parseHostName(to)
	switch {
	case errSource != nil, errDestination != nil, strings.HasPrefix(destination, "*"):
		return Route{}, errors.New("is not NAME->NAME, such as www.example.com->example.com: a redirect has no path and no port, and ends at no wildcard")
	case source == destination:
		return Route{}, errors.New("redirects to itself")
	}
	i := slices.IndexFunc(sites, func(site Route) bool { return site.Host == destination })
	if i < 0 {
		return Route{}, errNoDestination
	}
	route := sites[i]
	route.Frontend = Frontend{Host: source}
	route.Redirect = destination
	return route, nil
}

// parseSite parses "NAME[/PATH][:TARGET]".
func parseSite(text string) (route Route, err error) {
	site, target, hasTarget := strings.Cut(text, ":")
	route.Target = portNumber(target)
	if hasTarget && route.Target == 0 {
		return route, errHostSyntax
	}
	name, path, _ := strings.Cut(site, "/")
	if route.Host, err = parseHostName(name); err != nil {
		return route, err
	}
	route.Path, err = parseHostPath(path)
	return route, err
}

// parseHostName returns a name in lower case, without a final dot. Its first label may be "*".
func parseHostName(text string) (string, error) {
	name := strings.ToLower(strings.TrimSuffix(text, "."))
	isASCII := !strings.ContainsFunc(text, func(c rune) bool { return c > 127 }) // some other letters have a lower case in ASCII
	domain, isWildcard := strings.CutPrefix(name, "*.")
	switch {
	case !isASCII, !hostName().MatchString(domain), len(name) > maxHost:
		return "", errHostSyntax
	case isWildcard && !strings.Contains(domain, "."): // no client accepts a certificate for it
		return "", errHostSyntax
	}
	return name, nil
}

// parseHostPath parses the text after the first slash. The result is empty, or begins with a slash and ends without one.
func parseHostPath(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	text = strings.TrimSuffix(text, "/")
	for segment := range strings.SplitSeq(text, "/") {
		isDots := segment == "." || segment == ".."
		if isDots || !pathSegment().MatchString(segment) {
			return "", errors.New("has an invalid path: use ASCII letters, digits and ._- between single slashes, as in /api/v1, which includes all paths below it")
		}
	}
	path := "/" + text
	switch {
	case len(path) > maxHostPath:
		return "", fmt.Errorf("has a path of more than %d characters", maxHostPath)
	case strings.HasPrefix(path+"/", proxyPath+"/"):
		return "", fmt.Errorf("is not possible: the proxy itself answers below %s", proxyPath)
	}
	return path, nil
}
