package unit

// These values of Admit= name no application.
const (
	// AdmitOwn adds no container to those that each private port admits.
	AdmitOwn = "own"
	// AdmitAll admits each container of the cluster.
	AdmitAll = "all"
)

// admit reads Admit=.
func (r *optionReader) admit() []string {
	values := r.newFields("Admit")
	if len(values) > 0 && r.name.Suffix() != ".container" && r.name.Suffix() != ".pod" {
		r.warn("Admit", values[0].line, "Admit has no effect: only a .container or .pod file has private ports")
	}
	return texts(values)
}
