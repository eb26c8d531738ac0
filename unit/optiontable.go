package unit

import "github.com/strakeproject/strake/internal/level"

// newOptions are the options of [X-Fleet] that fleet 1.0 does not have. To add one, add a row here and a field to
// [Options]. ParseOptions reads them in this order, so a reader sees the fields of the rows above it.
var newOptions = []struct {
	key   string
	level int                           // the cluster level that the option needs
	read  func(*optionReader, *Options) // nil if the option has no field in Options
}{
	{"Memory", 0, func(r *optionReader, o *Options) { o.Request.Memory = r.amount("Memory", ParseSize) }},
	{"CPU", 0, func(r *optionReader, o *Options) { o.Request.CPU = r.amount("CPU", ParseCPU) }},
	{"Disk", 0, func(r *optionReader, o *Options) { o.Request.Disk = r.amount("Disk", ParseSize) }},
	{"Resources", 0, func(r *optionReader, o *Options) { o.Request.Counters = r.counters() }},
	{"Ports", 0, (*optionReader).ports},
	{"Priority", 0, func(r *optionReader, o *Options) { o.Priority = r.number("Priority", -maxPriority, maxPriority) }},
	{"Preemptible", 0, func(r *optionReader, o *Options) { o.NotPreemptible = r.disabled("Preemptible") }},
	{"Movable", 0, func(r *optionReader, o *Options) { o.NotMovable = r.disabled("Movable") }},
	{"Spread", 0, (*optionReader).spread},
	{"SpreadGroup", 0, (*optionReader).spreadGroup},
	{"MaxPerMachine", 0, func(r *optionReader, o *Options) { o.MaxPerMachine = r.number("MaxPerMachine", 1, maxCount) }},
	{"SoftConflicts", 0, func(r *optionReader, o *Options) { o.SoftConflicts = texts(r.newFields("SoftConflicts")) }},
	{"Prefer", 0, func(r *optionReader, o *Options) { o.Prefer = r.preferences() }},
	{"Require", 0, (*optionReader).require},
	{"Pin", 0, (*optionReader).pin},
	{"MaxUnavailable", 0, func(r *optionReader, o *Options) { o.MaxUnavailable = r.number("MaxUnavailable", 1, maxCount) }},
	{"HealthCheck", 0, (*optionReader).healthCheck},
	{"HealthTimeout", 0, func(r *optionReader, o *Options) { o.HealthTimeout = r.duration("HealthTimeout") }},
	{"HealthGrace", 0, func(r *optionReader, o *Options) { o.HealthGrace = r.duration("HealthGrace") }},
	{"Secrets", 0, func(r *optionReader, o *Options) { o.Secrets = r.secrets() }},
	{"Untie", level.Base, nil},
	{"Data", level.Base, nil},
	{"Heal", level.Base, func(r *optionReader, o *Options) { o.NoHeal = r.disabled("Heal") }},
	{"Once", level.Base, func(r *optionReader, o *Options) { o.Once = r.once() }},
	{"Schedule", level.Base, nil},
	{"Owner", level.Base, (*optionReader).podman}, // also adds what a Quadlet file implies
	{"AtMostOnce", level.Base, (*optionReader).atMostOnce},
	{"Expose", level.Base, (*optionReader).expose},
	{"Host", level.Base, (*optionReader).hosts},
	{"AllowFrom", level.Base, func(r *optionReader, o *Options) { o.AllowFrom = r.allowFrom() }},
	{"PrivatePorts", level.Base, (*optionReader).privatePorts},
	{"DrainTimeout", level.Base, (*optionReader).drainTimeout},
	{"UpdateOrder", 0, (*optionReader).updateOrder},
	{"Admit", level.Base, func(r *optionReader, o *Options) { o.Admit = r.admit() }},
	{"Copies", level.Base, (*optionReader).copies},
	{"Failover", level.Base, (*optionReader).failover},
	{"Pool", level.Base, (*optionReader).pool},
	{"Backup", level.Base, (*optionReader).backup},
	{"NoBackup", level.Base, (*optionReader).noBackup},
	{"Store", level.Base, func(r *optionReader, o *Options) { o.Store = r.store(*o) }},
	{"ImageCheck", level.Base, func(r *optionReader, o *Options) { o.ImageCheck = r.enabled("ImageCheck") }},
	{"External", 0, nil},
	{"LostHost", 0, (*optionReader).lostHosts}, // last, so that the ports of a lost site stay private
}

func newKeys() (keys []string) {
	for _, option := range newOptions {
		keys = append(keys, option.key)
	}
	return keys
}
