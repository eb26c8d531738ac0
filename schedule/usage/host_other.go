//go:build !linux

package usage

type host struct{}

func (host) read() (used, total Amounts) {
	none := Amounts{CPU: Unknown, Memory: Unknown, Disk: Unknown}
	return none, none
}
