package constraint_test

import (
	"fmt"

	"github.com/strakeproject/strake/schedule/constraint"
)

func Example() {
	e, err := constraint.Parse("zone in (a,b) && kernel>=6.9")
	if err == nil && e.Matches(map[string]string{"zone": "a", "kernel": "6.10"}) {
		fmt.Println("the machine meets", e)
	}
	// Output: the machine meets zone in (a, b) && kernel>=6.9
}
