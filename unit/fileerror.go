package unit

// FileError is a fault in a file of the user: a unit file, a Quadlet file or a Compose file. A retry with the same
// files and the same cluster fails again. Packages bundle, compose and deploy return it, and may join several.
type FileError struct {
	// File is the path in the folder.
	File string
	// Line counts from 1. It is 0 if the fault is in the file as a whole, or if the line is unknown.
	Line int
	// Err has the whole text, which also names the place.
	Err error
}

// Error returns the text of Err.
func (e *FileError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *FileError) Unwrap() error { return e.Err }

// FileErrors returns each FileError that err wraps or joins, in the order of its text. errors.As finds only the first.
func FileErrors(err error) (all []*FileError) {
	switch e := err.(type) {
	case *FileError:
		return []*FileError{e}
	case interface{ Unwrap() error }:
		return FileErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, inner := range e.Unwrap() {
			all = append(all, FileErrors(inner)...)
		}
	}
	return all
}
