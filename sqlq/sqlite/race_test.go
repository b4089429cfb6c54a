//go:build race

package sqlite

// raceEnabled reports whether the race detector is on. It slows the pure-Go SQLite about 30 times.
const raceEnabled = true
