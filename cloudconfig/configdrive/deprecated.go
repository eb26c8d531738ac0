package configdrive

// WriteDir creates a directory and writes the files below it. Other files stay.
//
// Deprecated: Use [Files.Write].
func (f Files) WriteDir(dir string) error { return f.writeDir(dir) }
