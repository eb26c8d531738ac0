// Package ingress serves HTTPS by host name through HAProxy, with certificates that all machines share.
//
// Each machine runs HAProxy as a service of its own, with the command line from [Command]. A [Proxy]
// writes its configuration and reloads it. Requests never pass through this process, so they continue
// while it is stopped.
//
// One machine runs an [Issuer]. It orders certificates from an ACME certificate authority (CA), and
// stores them as [Secrets]. The caller reads them on each machine and passes them to the Proxy:
//
//	CA <--- Issuer ---> Secrets ---> caller ---> Proxy ---> HAProxy <--- clients, and the CA's challenge
//
// The answer to an HTTP-01 challenge is its token, a dot and the [Thumbprint] of the account. So every
// HAProxy can answer every challenge, and needs no state for it.
//
// The package needs HAProxy 2.6 or later, and is tested with 2.6 and 3.0.
package ingress
