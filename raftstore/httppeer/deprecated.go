package httppeer

// Stop is an old name.
//
// Deprecated: Use [Transport.Close].
func (t *Transport) Stop() {
	t.Close()
}
