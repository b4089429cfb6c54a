//go:build race

package soak

// raceEnabled reports whether the race detector is on.
const raceEnabled = true
