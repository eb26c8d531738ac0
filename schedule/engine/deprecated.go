package engine

// Sight is an old name.
//
// Deprecated: Use [ClusterStats].
type Sight = ClusterStats
