//go:build !linux

package imagearchive

import "math"

func freeSpace(string) (int64, error) { return math.MaxInt64, nil } // only Linux runs images
