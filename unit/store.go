package unit

// StoreAccess says whether the containers of a unit may use the store of the cluster at the loopback address of their
// machine. Only a container on the network of the host reaches that address.
type StoreAccess int

const (
	// StoreClosed is for Store=no, and for a unit without Store= to which StoreUnstated does not apply.
	StoreClosed StoreAccess = iota
	// StoreOpen is for Store=yes.
	StoreOpen
	// StoreUnstated is for a unit without Store= that may be on the network of the host. It has the store, because
	// its file may be older than the option. Package deploy gives each such file Store=no.
	StoreUnstated
)

// store reads Store=. A job with Once= needs no line: an old one has run, and a new line would run it again.
func (r *optionReader) store(o Options) StoreAccess {
	switch {
	case r.enabled("Store"):
		return StoreOpen
	case r.disabled("Store"), o.Once:
		return StoreClosed
	case r.bundle().MayUseHostNetwork():
		return StoreUnstated
	}
	return StoreClosed
}
