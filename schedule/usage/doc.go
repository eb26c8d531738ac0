// Package usage keeps the last hour of the CPU and memory of one machine and its units:
//
//	var recorder usage.Recorder
//	go recorder.Run(ctx, meter) // a unit.Meter, such as the Runner of unit/systemd
//	time.Sleep(usage.Interval)
//	memory := recorder.History().Units["web.service"].Memory // in bytes, oldest first
//
// A [Recorder] takes a sample each minute, and has the samples only in memory. The web page draws
// its [History].
package usage
