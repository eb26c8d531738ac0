package sitecheck

// This file has what the proxy and the agent share about the readiness of a machine.

// ReadinessPath answers with status 200 while a machine can serve the sites.
const ReadinessPath = "/.well-known/strake/ready"

// SiteHeader in a request for ReadinessPath names a site, as in "example.com/api/". The response has this header, too. Its
// value is NoSite if the proxy lacks the site.
const (
	SiteHeader = "Strake-Site"
	NoSite     = "none"
)
