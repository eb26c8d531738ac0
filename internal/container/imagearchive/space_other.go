//go:build !linux

package imagearchive

import "math"

func measure(string) (Space, error) { return Space{Free: math.MaxInt64}, nil } // only Linux runs images
