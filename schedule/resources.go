package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Resources are amounts that machines have and units use. The zero value means
// none.
type Resources struct {
	CPU    int64 // thousandths of a core
	Memory int64 // bytes
	Disk   int64 // bytes
	// Counters has the amounts of other resources that machines declare. The key is the
	// name of the resource, such as "gpu".
	Counters map[string]int64
}

// MaxAmount is the largest valid amount of a resource, 2 PiB. Larger amounts could
// overflow an int64 in calculations.
const MaxAmount = 1 << 51

const (
	nameCPU    = "cpu"
	nameMemory = "memory"
	nameDisk   = "disk"
)

// of returns the amount of the resource with the given name.
func (r *Resources) of(name string) int64 {
	switch name {
	case nameCPU:
		return r.CPU
	case nameMemory:
		return r.Memory
	case nameDisk:
		return r.Disk
	}
	return r.Counters[name]
}

// add adds n to the resource with the given name.
func (r *Resources) add(name string, n int64) {
	switch name {
	case nameCPU:
		r.CPU += n
	case nameMemory:
		r.Memory += n
	case nameDisk:
		r.Disk += n
	default:
		if r.Counters == nil {
			r.Counters = map[string]int64{}
		}
		r.Counters[name] += n
	}
}

// names lists the resources whose amount is not zero: cpu, memory, disk, then the
// counters sorted by name.
func (r *Resources) names() []string {
	names := append([]string{nameCPU, nameMemory, nameDisk}, slices.Sorted(maps.Keys(r.Counters))...)
	return slices.DeleteFunc(names, func(name string) bool { return r.of(name) == 0 })
}

func equalResources(a, b *Resources) bool {
	return a.CPU == b.CPU && a.Memory == b.Memory && a.Disk == b.Disk && (len(a.Counters)+len(b.Counters) == 0 || maps.Equal(a.Counters, b.Counters))
}

func (r *Resources) validate() error {
	if len(r.Counters) == 0 && min(r.CPU, r.Memory, r.Disk) >= 0 && max(r.CPU, r.Memory, r.Disk) <= MaxAmount {
		return nil
	}
	if err := cmp.Or(validateAmount(nameCPU, r.CPU), validateAmount(nameMemory, r.Memory), validateAmount(nameDisk, r.Disk)); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(r.Counters)) {
		switch name {
		case "":
			return errors.New("a counter has no name")
		case nameCPU, nameMemory, nameDisk:
			return fmt.Errorf("counter %s has the name of a resource", name)
		}
		if err := validateAmount(name, r.Counters[name]); err != nil {
			return err
		}
	}
	return nil
}

func validateAmount(name string, n int64) error {
	if n < 0 || n > MaxAmount {
		return fmt.Errorf("%s is %d, want 0 to %d", name, n, int64(MaxAmount))
	}
	return nil
}

// formatAmount returns an amount as text: CPU in cores, memory and disk with a unit such
// as "1.5G", and counters as plain numbers.
func formatAmount(name string, n int64) string {
	switch name {
	case nameCPU:
		return strings.TrimRight(strings.TrimRight(fmt.Sprintf("%d.%03d", n/1000, n%1000), "0"), ".")
	case nameMemory, nameDisk:
		return formatSize(n)
	}
	return strconv.FormatInt(n, 10)
}

func formatSize(n int64) string {
	const units = "KMGTP"
	if n < 1024 {
		return strconv.FormatInt(n, 10) + "B"
	}
	i, unit := 0, int64(1024)
	for i < len(units)-1 && n >= unit*1024 {
		unit *= 1024
		i++
	}
	return fmt.Sprintf("%d.%d%c", n/unit, n%unit*10/unit, units[i])
}

// amounts has one amount for each resource. The index is the number of the resource in
// resourceTable. If the slice is too short for a resource, its amount is zero.
type amounts []int64

func (a amounts) of(number int) int64 {
	if number < len(a) {
		return a[number]
	}
	return 0
}

// plus returns a+b. It may return a or b itself.
func (a amounts) plus(b amounts) amounts {
	if len(a) < len(b) {
		a, b = b, a
	}
	if len(b) == 0 {
		return a
	}
	sum := slices.Clone(a)
	for r, n := range b {
		sum[r] += n
	}
	return sum
}

// minus returns a-b.
func (a amounts) minus(b amounts) amounts {
	difference := make(amounts, max(len(a), len(b)))
	copy(difference, a)
	for r, n := range b {
		difference[r] -= n
	}
	return difference
}

// resourceTable gives each resource a number. CPU, memory and disk have the numbers 0, 1
// and 2. A counter gets the next number when it is first used.
type resourceTable struct {
	names   []string
	numbers map[string]int
}

func newResourceTable() resourceTable {
	return resourceTable{
		names:   []string{nameCPU, nameMemory, nameDisk},
		numbers: map[string]int{nameCPU: 0, nameMemory: 1, nameDisk: 2},
	}
}

// amounts converts resources, and gives new counters a number. It returns nil if all
// amounts are zero.
func (t *resourceTable) amounts(r *Resources) amounts {
	if len(r.Counters) == 0 {
		if r.CPU == 0 && r.Memory == 0 && r.Disk == 0 {
			return nil
		}
		return amounts{r.CPU, r.Memory, r.Disk}
	}
	for _, name := range slices.Sorted(maps.Keys(r.Counters)) {
		if _, known := t.numbers[name]; !known {
			t.numbers[name] = len(t.names)
			t.names = append(t.names, name)
		}
	}
	a := make(amounts, len(t.names))
	a[0], a[1], a[2] = r.CPU, r.Memory, r.Disk
	for name, n := range r.Counters {
		a[t.numbers[name]] = n
	}
	if !slices.ContainsFunc(a, func(n int64) bool { return n != 0 }) {
		return nil
	}
	return a
}
