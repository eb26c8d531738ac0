package usage_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit/process"
)

// Each machine records its own units. Return the History from page.Config.Usage.
func ExampleRecorder() {
	ctx := context.Background()
	runner, err := process.Open(ctx, process.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer runner.Close(ctx)

	var recorder usage.Recorder
	go recorder.Run(ctx, runner)
	for range time.Tick(usage.Interval) {
		for name, series := range recorder.History().Units {
			if latest := series.Memory[len(series.Memory)-1]; latest != usage.Unknown {
				fmt.Println(name, "uses", latest, "bytes")
			}
		}
	}
}

// Add sums the counts of two proxies, whose series may end with different minutes.
func ExampleRequests_Add() {
	noon := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	first := usage.Requests{Last: noon, Total: []int64{1, 2}}
	second := usage.Requests{Last: noon.Add(time.Minute), Total: []int64{10, 20}}
	sum := first.Add(second)
	fmt.Println(sum.Last.Format("15:04"), sum.Total[len(sum.Total)-3:])
	// Output: 12:01 [1 12 20]
}
