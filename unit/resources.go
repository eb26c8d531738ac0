package unit

import (
	"fmt"
	"math"
	"math/bits"
	"slices"
	"strconv"
	"strings"
)

// Resources are amounts of CPU, memory, disk and other resources.
type Resources struct {
	CPU    int64 // thousandths of a core
	Memory int64 // bytes
	Disk   int64 // bytes
	// Counters are other resources that machines declare, for example "gpu". The
	// key is the name of the resource.
	Counters map[string]int64
}

// maxAmount is the largest amount of a resource that an option can have.
const maxAmount = 1 << 51

func (r *optionReader) amount(key string, parse func(string) (int64, error)) int64 {
	var n int64
	for _, v := range r.newValues(key) {
		var err error
		if n, err = parse(v.text); err != nil {
			r.fail(v, "%v", err)
		}
	}
	return n
}

// counters parses the NAME=N pairs of the Resources option.
func (r *optionReader) counters() map[string]int64 {
	var m map[string]int64
	for _, v := range r.newFields("Resources") {
		name, n, err := parseCounter(v.text)
		if err == nil && m[name] != 0 {
			err = fmt.Errorf("name %s twice", name)
		}
		if err != nil {
			r.fail(v, "%v", err)
			continue
		}
		if m == nil {
			m = make(map[string]int64)
		}
		m[name] = n
	}
	return m
}

// limits reads the memory and CPU limits in systemd's settings. It ignores
// invalid values and "infinity". It also ignores percentages of memory, because
// they depend on the machine.
func (r *optionReader) limits() Resources {
	section := map[string]string{".service": "Service", ".socket": "Socket", ".mount": "Mount", ".swap": "Swap"}[r.name.Suffix()]
	if section == "" {
		return Resources{}
	}
	setting := func(key string) string { return r.name.Expand(r.file.Value(section, key)) }
	var l Resources
	for _, key := range []string{"MemoryLow", "MemoryMin", "MemoryHigh", "MemoryMax", "MemoryLimit"} {
		if n, err := ParseSize(setting(key)); err == nil && n > 0 {
			l.Memory = n
			break
		}
	}
	if quota := setting("CPUQuota"); strings.HasSuffix(quota, "%") {
		l.CPU, _ = ParseCPU(quota)
	}
	return l
}

// parseCounter parses "NAME=N": the name and amount of a resource.
func parseCounter(text string) (name string, n int64, err error) {
	name, number, ok := strings.Cut(text, "=")
	if !ok || name == "" {
		return "", 0, fmt.Errorf("%q is not NAME=N", text)
	}
	if slices.Contains([]string{"cpu", "memory", "disk"}, name) {
		return "", 0, fmt.Errorf("%q: %s is no counter but an option of its own", text, name)
	}
	n, err = strconv.ParseInt(number, 10, 64)
	if err != nil || n < 0 || n > maxAmount {
		return "", 0, fmt.Errorf("%q is not NAME=N with a number from 0 to %d", text, int64(maxAmount))
	}
	return name, n, nil
}

// ParseSize parses a number of bytes as systemd does: "512M", "1.5G" or "1024".
// One K is 1024 bytes.
func ParseSize(text string) (int64, error) {
	number, unit := strings.TrimSuffix(text, "B"), int64(1)
	if i := strings.IndexByte("KMGTPE", lastByte(number)); i >= 0 {
		number, unit = number[:len(number)-1], 1<<(10*(i+1))
	}
	n, ok := parseDecimal(number, unit)
	if !ok {
		return 0, fmt.Errorf("%q is not a size such as 512M or 1.5G, of at most 2048T", text)
	}
	return n, nil
}

func lastByte(s string) byte {
	if s == "" {
		return 0
	}
	return s[len(s)-1]
}

// ParseCPU parses an amount of CPU time: cores ("0.25"), thousandths of a core
// ("250m") or percent of a core ("25%"). It returns thousandths of a core.
func ParseCPU(text string) (int64, error) {
	number, unit := text, int64(1000)
	switch lastByte(text) {
	case 'm':
		number, unit = text[:len(text)-1], 1
	case '%':
		number, unit = text[:len(text)-1], 10
	}
	n, ok := parseDecimal(number, unit)
	if !ok {
		return 0, fmt.Errorf("%q is not a number of cores such as 2, 0.25, 250m or 25%%", text)
	}
	return n, nil
}

// parseDecimal parses a decimal number and multiplies it by unit, rounding up.
// It returns false if the text is invalid or the result exceeds maxAmount.
func parseDecimal(text string, unit int64) (int64, bool) {
	whole, fraction, point := strings.Cut(text, ".")
	if !isDigits(whole) || point && !isDigits(fraction) || len(fraction) > 15 {
		return 0, false
	}
	n, err := strconv.ParseInt(whole, 10, 64)
	if err != nil || n > maxAmount/unit {
		return 0, false
	}
	n *= unit
	if point {
		part, _ := strconv.ParseUint(fraction, 10, 64) // cannot fail: at most 15 digits
		scale := uint64(math.Pow10(len(fraction)))
		hi, lo := bits.Mul64(part, uint64(unit))
		quotient, remainder := bits.Div64(hi, lo, scale)
		n += int64(quotient)
		if remainder > 0 {
			n++
		}
	}
	return n, n <= maxAmount
}

func isDigits(s string) bool {
	return s != "" && strings.Trim(s, "0123456789") == ""
}
