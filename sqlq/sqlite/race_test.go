//go:build race

package sqlite

// raced reports whether the race detector is on. It slows the pure-Go SQLite about 30 times.
const raced = true
