package record

// Finding is a finding: something is wrong, or will be at a known time. Code, Subject and Machine identify it.
type Finding struct {
	// Text and Advice are for people. Their wording may change with each version.
	Text, Advice string
	// Problem is false for a warning.
	Problem bool
	Code    FindingCode
	// Subject names the unit, machine, volume or other thing that has the fault. It is empty if
	// the code says it all.
	Subject string
	// Machine is the name of a machine, if each machine can have this fault on its own.
	Machine string
}

// FindingCode is the kind of a finding, such as "backup-old". The page docs/findings.md lists each
// code with its subject and its next step. Later versions add codes, and change none.
type FindingCode string
