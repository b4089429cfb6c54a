// Package connlimit keeps the connection pools of a process within a database's connection limit. It sizes the
// default pools, and warns of explicit sizes that exceed the limit.
package connlimit

import "fmt"

// Pools describes the connections that one process can open.
type Pools struct {
	Setting string // sets Size
	Count   int
	Size    int
	Extra   int // connections outside the pools
}

// spare is the number of connections that a pool needs in addition to those that workers hold.
const spare = 2

// Warning returns advice if the pools can exceed the named limit, and otherwise "". Subscriptions that
// open later may need connections too, so a smaller size comes with the number of workers that it
// supports. That size leaves each process one connection for a listener or a command.
func (p Pools) Warning(name string, limit int) string {
	total := p.Count*p.Size + p.Extra
	if total <= limit {
		return ""
	}
	warning := fmt.Sprintf("this process can open %d connections but %s allows %d, so queries can fail and other processes may not start; "+
		"raise the limit by %d for the two processes of a rolling deploy", total, name, limit, 2*total-limit)
	fit := func(processes int) int { return (limit/processes - 1) / p.Count }
	switch {
	case fit(2) > spare:
		return fmt.Sprintf("%s, or %s", warning, p.shrinkTo(fit(2)))
	case fit(1) > spare:
		return fmt.Sprintf("%s; for a single process, you can instead %s", warning, p.shrinkTo(fit(1)))
	}
	return warning
}

// shrinkTo returns the instructions for pools of the given size.
func (p Pools) shrinkTo(size int) string {
	workers := "the workers that hold a connection (HandleTx, an inbox, RowLock or AdvisoryLock)"
	if p.Count == 1 { // every handler's queries compete with lease renewal
		workers = "the workers"
	}
	return fmt.Sprintf("set %s to %d and limit %s to %d in total", p.Setting, size, workers, size-spare)
}
