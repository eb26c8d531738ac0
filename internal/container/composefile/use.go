package composefile

// Use is a place at which a service takes a value from a variable, or from an env file that may be missing.
// A plan refuses to replace a running value because that source is absent.
type Use struct {
	Source
	Kind     UseKind
	IsAbsent bool

	File string
	Line int
	Key  string // "service web: environment.KEY"

	// Slot has the lines of the unit that show the value. It is zero if these are unknown.
	Slot Slot
	// Fits reports whether another value of the source could give a line of the Slot. It is a function, so that no log
	// shows the text around the variable.
	Fits func(line string) bool
}

// Source says what a variable or an env file gives to a service. It does not have the value, which may be a password.
type Source struct {
	Name  string // of a variable, or the path of a file
	Gives Yield
}

// Yield is the effect of a Source. A Completion stores it.
type Yield string

// A variable that is set gives its default, or nothing, if the result is the same without it.
const (
	GivesValue   Yield = "value"
	GivesDefault Yield = "default"
	GivesNothing Yield = "nothing"
)

// UseKind says what a Use decides.
type UseKind int

// The kinds of a Use.
const (
	ForUnit     UseKind = iota // a variable that decides lines of the unit
	ForEnvFile                 // an env file with required: false
	ForBuild                   // a variable that decides the built image, and no line of the unit
	ForReplicas                // a variable that decides which units exist
)

// Slot selects lines of a unit.
type Slot struct {
	// File is a file that the unit contains. Its whole text counts as one line, and the other fields are empty.
	File string

	Section, Key string
	// Prefix begins each value, as "NAME=" or "--memory=".
	Prefix string
	// Except has the prefixes of values that do not count.
	Except []string
}
