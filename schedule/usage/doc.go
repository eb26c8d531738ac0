// Package usage keeps the last hour of the CPU and memory of one machine and its units. A [Recorder] takes
// a sample each minute, and has the samples only in memory. The web page draws its [History].
package usage
