// Package readiness has what the proxy and the agent share about the readiness of a machine.
package readiness

// Path answers with status 200 while a machine can serve the sites.
const Path = "/.well-known/strake/ready"
