// Package record has the nouns of a cluster, and each rule about one of them. Clients of the API and package registry
// return these types. The package does no I/O, and reads no clock.
//
//	[Unit], [UnitState], [Verdict]    what should run, what a machine reports, and whether it works
//	[Machine], [Names]                where units run
//	[Rollout], [Move]                 planned work on units
//	[Volume], [VolumeGroup]           which machine has data, and its copies
//	[RecoveryPoint], [Recovery]       the ways back to earlier data
//	[Service]                         a site or a port, with the units that serve it
//	[Application], [ApplicationName]  the units and the data of one folder, and how they fare
//	[Overview], [Event]               the whole cluster now, and its history
//
// [Judge] gives the verdict on a unit, from the Unit and the UnitState that its machine reports:
//
//	verdict := record.Judge(web, state, "")
//	fmt.Println(verdict.OK, verdict.Kind)              // false failing
//	fmt.Println(web.Name, verdict.On(verdict.Machine)) // web.service has failed (exit-code) on m1
package record
