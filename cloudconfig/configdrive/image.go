package configdrive

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"path"
	"slices"
	"strings"
)

// An image consists of sectors, in the layout of ECMA-119 (ISO 9660):
//
//	0-15   empty
//	16     primary volume descriptor: label, sizes, position of the root directory
//	17     end of the descriptors
//	18-    path table in little-endian, then in big-endian order
//	       directories: each is a list of records, one for each file
//	       contents of the files
//
// The name in a record has only capital letters. The original name and the permissions follow in
// Rock Ridge entries (IEEE P1282). The first record of the root directory declares that the image
// uses Rock Ridge.
const (
	sector          = 2048
	descriptorAt    = 16
	pathTableAt     = 18
	maxFileSize     = math.MaxUint32
	maxRecord       = 255
	recordHead      = 33
	maxDepth        = 8 // levels of directories, including the root
	flagDirectory   = 2
	maxRealName     = 150 // longer names do not fit into a record
	maxISOName      = 27  // the limit is 31, with ".;1"
	rockRidge       = "RRIP_1991A"
	modeFile        = 0o100444
	modeSecret      = 0o100400
	modeDirectory   = 0o040555
	descriptorMagic = "CD001"
)

// ErrFiles means that files cannot be written to an image, for example because of an invalid
// path. The errors of this package wrap it.
var ErrFiles = errors.New("invalid files for a config drive")

// ErrImage means that an image is not a valid config drive. The errors of this package wrap it.
var ErrImage = errors.New("not an image of a config drive")

// node is a file or directory of an image.
type node struct {
	secret  bool   // only root can read the file
	name    string // original name
	iso     string // name in the record, without ".;1"
	dir     bool
	content []byte
	entries []*node // of a directory, sorted by iso
	parent  *node   // the root is its own parent

	extent uint32 // first sector
	size   uint32 // in bytes
	number uint16 // of a directory in the path table, from 1
}

// WriteImage writes an ISO 9660 image with the label [Label].
func (f Files) WriteImage(w io.Writer) error {
	root, err := f.tree()
	if err != nil {
		return err
	}
	im, err := layOut(root)
	if err != nil {
		return err
	}
	out := bufio.NewWriter(w)
	for _, part := range im.parts() {
		if _, err := out.Write(part); err != nil {
			return err
		}
		if rest := len(part) % sector; rest > 0 {
			if _, err := out.Write(make([]byte, sector-rest)); err != nil {
				return err
			}
		}
	}
	return out.Flush()
}

// tree returns the root directory of the image, with all files.
func (f Files) tree() (*node, error) {
	if err := f.check(); err != nil {
		return nil, err
	}
	root := &node{dir: true}
	root.parent = root
	for _, name := range f.names() {
		content := f[name]
		if uint64(len(content)) > maxFileSize {
			return nil, fmt.Errorf("%w: %s is larger than 4 GiB", ErrFiles, name)
		}
		at := root
		for dir := range strings.SplitSeq(path.Dir(name), "/") {
			if dir != "." {
				at = at.child(dir, true)
			}
		}
		file := at.child(path.Base(name), false)
		file.content, file.secret = content, name == userDataPath && f.isSecret()
	}
	return root, root.setNames()
}

// child returns the entry with this name. It creates the entry if necessary.
func (n *node) child(name string, dir bool) *node {
	for _, e := range n.entries {
		if e.name == name {
			return e
		}
	}
	e := &node{name: name, dir: dir, parent: n}
	n.entries = append(n.entries, e)
	return e
}

// setNames sets the ISO names of all entries, and sorts the entries by these names. Each name is
// unique within its directory.
func (n *node) setNames() error {
	taken := make(map[string]bool)
	for i, e := range n.entries {
		if len(e.name) > maxRealName {
			return fmt.Errorf("%w: the name %q is too long", ErrFiles, e.name)
		}
		e.iso = isoName(e.name, e.dir)
		for number := i; taken[e.iso]; number++ {
			e.iso = fmt.Sprintf("_%d", number)
		}
		taken[e.iso] = true
		if err := e.setNames(); err != nil {
			return err
		}
	}
	slices.SortFunc(n.entries, func(a, b *node) int { return strings.Compare(a.iso, b.iso) })
	return nil
}

// isoName converts a name to the characters A-Z, 0-9 and _. The name of a file also contains one
// dot.
func isoName(name string, dir bool) string {
	clean := func(s string) string {
		return strings.Map(func(r rune) rune {
			if r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' {
				return r
			}
			return '_'
		}, strings.ToUpper(s))
	}
	if dir {
		name = clean(name)
		return name[:min(len(name), maxISOName)]
	}
	ext := path.Ext(name)
	base := clean(strings.TrimSuffix(name, ext))
	ext = clean(strings.TrimPrefix(ext, "."))
	ext = ext[:min(len(ext), 8)]
	return cmp.Or(base[:min(len(base), maxISOName-8)], "_") + "." + ext
}

// image is an image with the position of every file.
type image struct {
	root    *node
	dirs    []*node // in the order of the path table
	files   []*node
	sectors uint32
	table   uint32 // bytes of the path table
}

// layOut assigns sectors to the path table, the directories and the files.
func layOut(root *node) (*image, error) {
	im := &image{root: root, dirs: []*node{root}}
	for i := 0; i < len(im.dirs); i++ { // breadth first, the order of the path table
		d := im.dirs[i]
		if i >= math.MaxUint16 {
			return nil, fmt.Errorf("%w: too many directories", ErrFiles)
		}
		d.number = uint16(i + 1)
		im.table += 8 + uint32(len(d.pathName())+len(d.pathName())%2)
		for _, e := range d.entries {
			if e.dir {
				im.dirs = append(im.dirs, e)
			} else {
				im.files = append(im.files, e)
			}
		}
	}
	at := uint64(pathTableAt) + 2*sectorsOf(uint64(im.table))
	for _, d := range im.dirs {
		d.extent, d.size = uint32(at), uint32(len(d.records()))
		at += sectorsOf(uint64(d.size))
	}
	for _, f := range im.files {
		f.extent, f.size = uint32(at), uint32(len(f.content))
		at += sectorsOf(uint64(f.size))
	}
	if at > math.MaxUint32 {
		return nil, fmt.Errorf("%w: the image would be too large", ErrFiles)
	}
	im.sectors = uint32(at)
	return im, nil
}

func sectorsOf(bytes uint64) uint64 { return (bytes + sector - 1) / sector }

// parts returns the parts of the image. Each part starts at a new sector.
func (im *image) parts() [][]byte {
	parts := [][]byte{
		make([]byte, descriptorAt*sector), im.descriptor(), terminator(),
		im.pathTable(binary.LittleEndian), im.pathTable(binary.BigEndian),
	}
	for _, d := range im.dirs {
		parts = append(parts, d.records())
	}
	for _, f := range im.files {
		parts = append(parts, f.content)
	}
	return parts
}

// descriptor returns the primary volume descriptor.
func (im *image) descriptor() []byte {
	b := make([]byte, 0, sector)
	b = append(b, 1)
	b = append(b, descriptorMagic...)
	b = append(b, 1, 0)
	b = append(b, padded("LINUX", 32)...)
	b = append(b, padded(Label, 32)...)
	b = append(b, make([]byte, 8)...)
	b = both32(b, im.sectors)
	b = append(b, make([]byte, 32)...)
	b = both16(b, 1) // volumes in the set
	b = both16(b, 1) // number of this volume
	b = both16(b, sector)
	b = both32(b, im.table)
	b = binary.LittleEndian.AppendUint32(b, pathTableAt)
	b = append(b, make([]byte, 4)...)
	b = binary.BigEndian.AppendUint32(b, pathTableAt+uint32(sectorsOf(uint64(im.table))))
	b = append(b, make([]byte, 4)...)
	b = append(b, im.root.record("\x00", nil)...)
	b = append(b, padded("", 4*128+3*37)...)
	for range 4 { // dates: not set
		b = append(b, "0000000000000000\x00"...)
	}
	return append(b, 1) // version of the format
}

func terminator() []byte { return []byte("\xffCD001\x01") }

// pathTable returns the list of all directories.
func (im *image) pathTable(order binary.AppendByteOrder) []byte {
	var b []byte
	for _, d := range im.dirs {
		name := d.pathName()
		b = append(b, byte(len(name)), 0)
		b = order.AppendUint32(b, d.extent)
		b = order.AppendUint16(b, d.parent.number)
		b = append(b, name...)
		if len(name)%2 == 1 {
			b = append(b, 0)
		}
	}
	return b
}

// pathName returns the name of a directory in the path table.
func (n *node) pathName() string {
	if n.parent == n {
		return "\x00"
	}
	return n.iso
}

// records returns the records of a directory: itself, its parent, its entries. A record
// does not cross the end of a sector.
func (n *node) records() []byte {
	var b []byte
	add := func(record []byte) {
		if room := sector - len(b)%sector; len(record) > room {
			b = append(b, make([]byte, room)...)
		}
		b = append(b, record...)
	}
	self := n.posix()
	if n.parent == n { // the root declares Rock Ridge
		self = append([]byte("SP\x07\x01\xbe\xef\x00"), self...)
		self = append(self, 'E', 'R', byte(8+len(rockRidge)), 1, byte(len(rockRidge)), 0, 0, 1)
		self = append(self, rockRidge...)
	}
	add(n.record("\x00", self))
	add(n.parent.record("\x01", n.parent.posix()))
	for _, e := range n.entries {
		name := e.iso
		if !e.dir {
			name += ";1"
		}
		entries := append(e.posix(), 'N', 'M', byte(5+len(e.name)), 1, 0)
		add(e.record(name, append(entries, e.name...)))
	}
	if rest := len(b) % sector; rest > 0 {
		b = append(b, make([]byte, sector-rest)...)
	}
	return b
}

// record returns the record of a node, with the given name and Rock Ridge entries.
func (n *node) record(name string, entries []byte) []byte {
	flags := byte(0)
	if n.dir {
		flags = flagDirectory
	}
	b := make([]byte, 2, maxRecord)
	b = both32(b, n.extent)
	b = both32(b, n.size)
	b = append(b, 80, 1, 1, 0, 0, 0, 0) // 1980-01-01, so that the same files give the same image
	b = append(b, flags, 0, 0)
	b = both16(b, 1)
	b = append(b, byte(len(name)))
	b = append(b, name...)
	if len(name)%2 == 0 {
		b = append(b, 0)
	}
	b = append(b, entries...)
	if len(b)%2 == 1 {
		b = append(b, 0)
	}
	b[0] = byte(len(b))
	return b
}

// posix returns the Rock Ridge entry with permissions, number of links and owner.
func (n *node) posix() []byte {
	mode, links := uint32(modeFile), uint32(1)
	if n.secret {
		mode = modeSecret
	}
	if n.dir {
		mode, links = modeDirectory, 2
		for _, e := range n.entries {
			if e.dir {
				links++
			}
		}
	}
	b := []byte{'P', 'X', 36, 1}
	for _, v := range []uint32{mode, links, 0, 0} {
		b = both32(b, v)
	}
	return b
}

// both32 appends a number in both byte orders.
func both32(b []byte, v uint32) []byte {
	return binary.BigEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, v), v)
}

func both16(b []byte, v uint16) []byte {
	return binary.BigEndian.AppendUint16(binary.LittleEndian.AppendUint16(b, v), v)
}

// padded appends blanks to s until it has length n.
func padded(s string, n int) string { return s + strings.Repeat(" ", n-len(s)) }

// The limits of ReadImage.
const (
	maxEntries = 1000     // files and directories
	maxTotal   = 64 << 20 // bytes
)

// ReadImage reads all files of an ISO 9660 image with the label [Label]. If the image has no Rock
// Ridge names, it returns the names in lower case. The image can have at most 1000 files and 64
// MiB.
func ReadImage(image io.ReaderAt) (Files, error) {
	r := imageReader{image: image, files: make(Files)}
	d, err := r.read(descriptorAt, sector)
	if err != nil {
		return nil, err
	}
	if d[0] != 1 || string(d[1:6]) != descriptorMagic {
		return nil, fmt.Errorf("%w: it has no ISO 9660 volume", ErrImage)
	}
	if label := strings.TrimRight(string(d[40:72]), " "); !strings.EqualFold(label, Label) {
		return nil, fmt.Errorf("%w: its label is %q, not %q", ErrImage, label, Label)
	}
	const rootRecord = 156
	root, err := parseRecord(d[rootRecord : rootRecord+34])
	if err != nil {
		return nil, err
	}
	if err := r.dir(root, ".", 0); err != nil {
		return nil, err
	}
	return r.files, nil
}

type imageReader struct {
	image   io.ReaderAt
	files   Files
	entries int
	total   int64
}

// read reads size bytes from the start of a sector.
func (r *imageReader) read(first, size uint32) ([]byte, error) {
	if r.total += int64(size); r.total > maxTotal {
		return nil, fmt.Errorf("%w: it has more than %d MiB", ErrImage, maxTotal>>20)
	}
	b := make([]byte, size)
	if _, err := r.image.ReadAt(b, int64(first)*sector); err != nil && size > 0 {
		if errors.Is(err, io.EOF) {
			return nil, fmt.Errorf("%w: it is truncated", ErrImage)
		}
		return nil, err
	}
	return b, nil
}

// dir reads the files of a directory and its subdirectories.
func (r *imageReader) dir(d record, path string, depth int) error {
	if depth >= maxDepth {
		return fmt.Errorf("%w: it has too many levels of directories", ErrImage)
	}
	b, err := r.read(d.extent, d.size)
	if err != nil {
		return err
	}
	for pos := 0; pos < len(b); {
		size := int(b[pos])
		if size == 0 { // the rest of the sector is empty
			pos = (pos/sector + 1) * sector
			continue
		}
		if size > len(b)-pos {
			return fmt.Errorf("%w: a record of %q is truncated", ErrImage, path)
		}
		e, err := parseRecord(b[pos : pos+size])
		if err != nil {
			return err
		}
		pos += size
		if e.name == "\x00" || e.name == "\x01" {
			continue
		}
		if err := r.entry(e, path, depth); err != nil {
			return err
		}
	}
	return nil
}

func (r *imageReader) entry(e record, dir string, depth int) error {
	name := path.Join(dir, e.name)
	if strings.Contains(e.name, "/") || e.name == "." || e.name == ".." || !fs.ValidPath(name) {
		return fmt.Errorf("%w: invalid file name %q", ErrImage, e.name)
	}
	if r.entries++; r.entries > maxEntries {
		return fmt.Errorf("%w: it has more than %d files", ErrImage, maxEntries)
	}
	if e.dir {
		return r.dir(e, name, depth+1)
	}
	content, err := r.read(e.extent, e.size)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	r.files[name] = content
	return nil
}

// record is the entry of a file in its directory.
type record struct {
	name         string
	dir          bool
	extent, size uint32
}

func parseRecord(b []byte) (record, error) {
	if len(b) < recordHead+1 || len(b) < recordHead+int(b[32]) {
		return record{}, fmt.Errorf("%w: a record is truncated", ErrImage)
	}
	e := record{
		extent: binary.LittleEndian.Uint32(b[2:]),
		size:   binary.LittleEndian.Uint32(b[10:]),
		dir:    b[25]&flagDirectory != 0,
	}
	n := int(b[32])
	e.name = string(b[recordHead : recordHead+n])
	if e.name == "\x00" || e.name == "\x01" {
		return e, nil
	}
	rest := b[recordHead+n:]
	if n%2 == 0 && len(rest) > 0 {
		rest = rest[1:]
	}
	if real := realName(rest); real != "" {
		e.name = real
		return e, nil
	}
	e.name, _, _ = strings.Cut(e.name, ";")
	e.name = strings.ToLower(strings.TrimSuffix(e.name, "."))
	return e, nil
}

// realName returns the name in Rock Ridge entries, or "".
func realName(b []byte) string {
	var name strings.Builder
	for len(b) >= 4 && int(b[2]) >= 4 && int(b[2]) <= len(b) {
		if entry := b[:b[2]]; string(entry[:2]) == "NM" && len(entry) > 5 {
			name.Write(entry[5:])
		}
		b = b[b[2]:]
	}
	return name.String()
}
