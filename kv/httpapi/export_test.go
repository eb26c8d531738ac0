package httpapi

// WithoutFastPath lets net/http serve all connections.
func WithoutFastPath(a *API) *API {
	a.server = a.newServer(true)
	return a
}

type Cluster = cluster

// WithCluster gives the store of a Config other members.
func (c Config) WithCluster(members Cluster) Config {
	c.cluster = members
	return c
}
