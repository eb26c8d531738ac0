// Package simulation has only tests. They run whole clusters of package fakecluster through random commands and faults,
// and hold each fake to the contract of the real thing.
package simulation
