package history

import "slices"

// checkMigrations finds a call of Migrate that failed although the database was available. Other
// processes that migrate, work or crash meanwhile are no excuse.
func checkMigrations(h *History, report report) {
	called := map[int]int{} // by process
	for at, e := range h.Events {
		if e.Kind == Migrate {
			called[e.Process] = at
		}
		if e.Kind != Migrated || e.Err == "" {
			continue
		}
		interrupts := func(f fault) bool { return f.kind == Cut && h.overlaps(f, called[e.Process], at) }
		if !slices.ContainsFunc(h.faults, interrupts) {
			report([]int{called[e.Process], at}, "the migration of process %d failed", e.Process)
		}
	}
}
