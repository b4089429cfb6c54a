package sqlq

import (
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// This file links migrations to the tables that they build, which is what Migrate works from.

func init() {
	schemastep.SetTarget = func(steps, target any) { steps.(Migrations).setTarget(target) }
	schemastep.Targets = func(steps any) ([]any, error) { return steps.(Migrations).targets() }
}

func (m Migrations) setTarget(target any) {
	for i := range m {
		m[i].target = target
		if m[i].step == nil {
			m[i].targetUp = slices.Clone(m[i].Up)
		}
	}
}

// targets returns the tables of the steps, in the order of their first steps.
func (m Migrations) targets() ([]any, error) {
	if m == nil {
		return nil, errors.New("the table has invalid settings; its CreateTable method reports them")
	}
	for _, s := range m {
		if s.isCustom() {
			return nil, fmt.Errorf("step %d (%s) has custom SQL, which Migrate does not run; pass the unchanged result of a Migrations method, or use a migration tool", s.Version, s.Name)
		}
	}
	var all []any
	for _, s := range m.withoutBaselines() {
		if s.target != nil && !slices.Contains(all, s.target) {
			all = append(all, s.target)
		}
	}
	return all, nil
}

// isCustom reports whether the caller has written or edited the step's Up.
func (m *Migration) isCustom() bool {
	if m.step != nil {
		return !m.hasOriginalUp()
	}
	return m.target == nil || !slices.Equal(m.Up, m.targetUp)
}
