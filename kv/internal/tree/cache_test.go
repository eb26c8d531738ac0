package tree

import (
	"fmt"
	"strings"
	"testing"
)

func TestAShrinkKeepsRecordsForReads(t *testing.T) {
	value := strings.Repeat("x", 1000)
	for _, count := range []int{1000, 20_000} {
		c := newRecordCache(32 << 20)
		for i := range count {
			c.put(fmt.Sprint("/key", i), &record{value: value}, false)
		}
		want := min(c.bytes, restBytes)
		c.shrink()
		var got int64
		for i := range count {
			key := fmt.Sprint("/key", i)
			if r, known := c.getCommitted(key); known {
				got += int64(entryBytes + len(key) + len(r.value))
			}
		}
		if got > want || got < want-2000 {
			t.Errorf("%d records: reads find %d bytes, want about %d", count, got, want)
		}
	}
}
