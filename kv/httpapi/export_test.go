package httpapi

// WithoutFastPath lets net/http serve all connections.
func WithoutFastPath(a *API) *API {
	a.server = a.newServer(true)
	return a
}
