package sqlq

import "slices"

// Baseline returns the migrations for a new database. One step creates each table as it is at the
// given version, without the indexes that later ones have superseded:
//
//	all, err := sqlq.Combine(jobs.Migrations().Baseline(16), box.Migrations().Baseline(5))
//
// That step has the number of the last step that it replaces, and higher steps follow unchanged.
// Write the table's current version as a constant and never change it, so that the steps of later
// releases reach the database. The step fails on an existing table that lacks one of its columns.
//
// Call Baseline on the migrations of one table. It does not change the result of [Combine].
func (m Migrations) Baseline(version int) Migrations {
	all := slices.Clone(m)
	for first := 0; first < len(all); first++ {
		last := all.lastReplaceable(first, version)
		if last == first {
			continue
		}
		baseline := newMigration(*all[last].step.Baseline)
		baseline.addedAfter = all[last].addedAfter
		baseline.replaced = all[first : last+1].withoutBaselines()
		all = slices.Replace(all, first, last+1, baseline)
	}
	return all
}

// lastReplaceable returns the index of the last step up to version that a baseline can replace
// together with the step at first. It returns first if there is none.
func (m Migrations) lastReplaceable(first, version int) int {
	last := first
	creation := m[first].step
	if creation == nil || !creation.Creates {
		return last
	}
	for i := first + 1; i < len(m); i++ {
		s := m[i].step
		if s == nil || s.Table != creation.Table || m[i].Version != s.Version || s.Version > version {
			break
		}
		if s.Baseline != nil {
			last = i
		}
	}
	return last
}

// withoutBaselines returns the steps with each baseline expanded to the steps that it replaces.
func (m Migrations) withoutBaselines() Migrations {
	var all Migrations
	for _, s := range m {
		if s.replaced == nil {
			all = append(all, s)
			continue
		}
		for _, original := range s.replaced {
			original.addedAfter = s.addedAfter
			all = append(all, original)
		}
	}
	return all
}
