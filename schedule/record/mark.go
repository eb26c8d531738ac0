package record

// Mark says what has run on some data. It travels with the data: it is a file in the subvolume of a group, and a tag
// of each backup. Data from before cluster level 7 has none.
//
// The cluster knows the runs of jobs on the present data. Before a fail-over or a restore starts the units, it replaces
// these runs with those of the mark. So the jobs that the data lacks run again, and no others.
type Mark struct {
	// Releases has the newest release of each application that has run on the data.
	Releases map[ApplicationName]int `json:"releases,omitempty"`
	// Runs are of the jobs with Once=yes, and of the Compose services that end. Those of one job are latest first.
	Runs []MarkedRun `json:"runs,omitempty"`
}

// MarkedRun is a run that has begun on the data.
type MarkedRun struct {
	Unit string `json:"unit"`
	Hash string `json:"hash"`
	// Succeeded is true if the data has all its work.
	Succeeded bool `json:"ok,omitempty"`
}
