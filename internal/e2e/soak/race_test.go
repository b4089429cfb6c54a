//go:build race && !basic

package soak

// raceEnabled reports whether the race detector is on.
const raceEnabled = true
