//go:build race && !basic

package shop

// Under the race detector, the programs are built with it too. A race then makes them exit with an
// error.
func init() { build = append(build, "-race") }
