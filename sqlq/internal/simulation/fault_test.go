package simulation

import (
	"fmt"

	"github.com/settlemq/settle/internal/testkit/fakeclock"
)

// A fault disturbs the connections of one or both processes.
type fault struct {
	fakeclock.Fault
	processes [2]bool
}

// of returns the fault as one process experiences it.
func (f fault) of(process int) fakeclock.Fault {
	if !f.processes[process] {
		return fakeclock.Fault{}
	}
	return f.Fault
}

// sparesStatements reports whether the fault affects at most the notifications.
func (f fault) sparesStatements() bool {
	return f.Kind == fakeclock.NoFault || f.Kind == fakeclock.LostNotifications || f.Kind == fakeclock.LostListener
}

func (f fault) String() string {
	if f.Kind == fakeclock.NoFault {
		return string(f.Kind)
	}
	if f.Kind == fakeclock.Slow {
		return fmt.Sprintf("%s (%v each, %d per second) from %v until %v for processes %v", f.Kind, f.Slowness.Delay, f.Slowness.PerSecond, f.From, f.Until, f.processes)
	}
	return fmt.Sprintf("%s from %v until %v for processes %v", f.Kind, f.From, f.Until, f.processes)
}
