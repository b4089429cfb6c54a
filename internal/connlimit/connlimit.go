// Package connlimit compares the connection pools of a process with a database's connection limit.
package connlimit

import "fmt"

// Pools describes the connections that one process can open.
type Pools struct {
	Setting string // sets Size
	Count   int
	Size    int
	Extra   int // connections outside the pools
}

// Warning returns advice if the pools can exceed the named limit, and otherwise "". The sizes that
// it suggests leave each process one connection for a listener or a command.
func (p Pools) Warning(name string, limit int) string {
	total := p.Count*p.Size + p.Extra
	if total <= limit {
		return ""
	}
	fit := func(processes int) int { return max(1, (limit/processes-1)/p.Count) }
	return fmt.Sprintf("this process can open %d connections but %s allows %d, so queries can fail and other processes may not start; "+
		"raise the limit, or set %s to %d, which fits the two processes of a rolling deploy (%d fits one)",
		total, name, limit, p.Setting, fit(2), fit(1))
}
