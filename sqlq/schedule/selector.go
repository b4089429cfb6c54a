package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// This file finds the entry that a name means. If several services have the name, a selector is the name with
// the suffix of one service, or with suffixMark alone for the service without a suffix.

// ErrAmbiguousName reports that several services have an entry with the given name, and that the caller is none
// of them. The error's text has the selector of each; see [Status].Selector.
var ErrAmbiguousName = errors.New("the name fits several entries")

// splitSuffix divides a name as the table has it.
func splitSuffix(stored string) (name, suffix string) {
	if name, trait, ok := strings.CutLast(stored, suffixMark); ok && name != "" && len(trait) == traitLength && strings.Trim(trait, "0123456789abcdef") == "" {
		return name, suffixMark + trait
	}
	return stored, ""
}

// hasEntry reports whether the table has a row of an entry with this stored name.
func (x rowIndex) hasEntry(stored string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(x.under(escape(stored+separator)))), isEntryRow)
}

// suffixes returns the suffixes under which the table has an entry of the name, in order.
func (x rowIndex) suffixes(name string) []string {
	all := []string{""}
	for _, c := range x.claims(name) {
		all = append(all, c.suffix)
	}
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(all))), func(suffix string) bool { return !x.hasEntry(name + suffix) })
}

// selector returns the name that means a stored name in every process. It is the stored name, unless that lacks
// a suffix and other services have it too.
func (x rowIndex) selector(stored string) string {
	if slices.ContainsFunc(x.suffixes(stored), func(suffix string) bool { return suffix != "" }) {
		return stored + suffixMark
	}
	return stored
}

// resolve returns the stored name that a name or a selector means, and its entry if the scheduler defines it. The
// table need not have that name.
func (r *runner) resolve(ctx context.Context, name string, rows rowIndex) (stored string, defined *entryState, err error) {
	own := func(name string) *entryState {
		i := slices.IndexFunc(r.entries, func(p *entryState) bool { return escape(p.givenName()) == escape(name) })
		if i < 0 {
			return nil
		}
		r.adoptSuffixes(ctx, r.entries[i:i+1], rows)
		return r.entries[i]
	}
	if p := own(name); p != nil {
		return p.Name, p, nil
	}
	switch suffixes := rows.suffixes(name); len(suffixes) {
	case 0:
		stored = strings.TrimSuffix(name, suffixMark)
	case 1:
		stored = name + suffixes[0]
	default:
		return "", nil, r.ambiguous(name, suffixes, rows)
	}
	given, _ := splitSuffix(strings.ToLower(stored))
	if p := own(given); p != nil && escape(p.Name) == escape(stored) {
		return p.Name, p, nil
	}
	return stored, nil, nil
}

// ambiguous returns the [ErrAmbiguousName] that lists the entries of a name.
func (r *runner) ambiguous(name string, suffixes []string, rows rowIndex) error {
	var choices []string
	for _, suffix := range suffixes {
		var facts []string
		for _, c := range rows.claims(name) {
			if c.suffix == suffix && c.typeName != "" {
				facts = append(facts, fmt.Sprintf("job type %q", c.typeName))
			}
		}
		if queue := (historyReader{rows: rows}).stored(name+suffix, nil).Queue; queue != "" {
			facts = append(facts, fmt.Sprintf("queue %q", queue))
		}
		if last := rows.all[lastRow(name+suffix)].happened(); !last.IsZero() {
			facts = append(facts, "last run "+formatTime(last))
		}
		choices = append(choices, fmt.Sprintf("%q (%s)", strings.ToLower(name)+cmp.Or(suffix, suffixMark), cmp.Or(strings.Join(facts, ", "), "no run")))
	}
	return fmt.Errorf("%w: table %q has %q for %d services; use %s", ErrAmbiguousName, r.Table, name, len(suffixes), strings.Join(choices, " or "))
}
