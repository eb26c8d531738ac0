package unit

// ParseCounter parses "NAME=N": the name and amount of a resource.
//
// Deprecated: Use [Options], which has the parsed resources of a unit.
func ParseCounter(text string) (name string, n int64, err error) { return parseCounter(text) }
