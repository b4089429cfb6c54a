//go:build !race && !basic

package soak

const raceEnabled = false
