package figures

import (
	"maps"
	"math"
	"slices"
)

// This file compares two result files.

// Move is a figure that changed significantly.
type Move struct {
	Comparison string // the part and the comparison, or the part and the measurement of a series
	Contestant string // or the row of a series
	Figure     string
	Old, New   Spread
}

// Spread is the median, the minimum and the maximum of a figure.
type Spread struct{ Median, Low, High float64 }

// apart reports whether two spreads differ significantly: the median of each is outside the other's
// range.
func apart(a, b Spread) bool { return outside(a.Median, b) && outside(b.Median, a) }

func outside(x float64, s Spread) bool { return x < s.Low || x > s.High }

// SpreadOf returns the spread of values. It returns the zero Spread if there are none.
func SpreadOf(values []float64) Spread {
	n := len(values)
	if n == 0 {
		return Spread{}
	}
	all := slices.Sorted(slices.Values(values))
	return Spread{Median: (all[(n-1)/2] + all[n/2]) / 2, Low: all[0], High: all[n-1]}
}

// over returns the spread of values, each divided by the median of base.
func over(values, base []float64) Spread {
	s := SpreadOf(values)
	by := SpreadOf(base).Median
	if by == 0 {
		return Spread{}
	}
	return Spread{Median: s.Median / by, Low: s.Low / by, High: s.High / by}
}

// Difference is the result of comparing two files.
type Difference struct {
	Moves    []Move   // the figures that changed by more than their spread
	Compared int      // the number of figures that are in both files
	Alone    []string // comparisons and measurements that are in only one file
}

// Compare compares two files. Throughput and CPU time are relative to the median of each comparison's
// base, so that a different machine does not count as a change. Series are compared by their absolute
// values.
func Compare(old, now *File) (d Difference) {
	before := old.spreads()
	after := now.spreads()
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if after[name] == nil {
			d.Alone = append(d.Alone, name)
		}
		for _, was := range before[name] {
			is := find(after[name], func(f figure) bool { return f.row == was.row && f.name == was.name })
			if is == nil {
				continue
			}
			d.Compared++
			if apart(was.Spread, is.Spread) {
				d.Moves = append(d.Moves, Move{name, was.row, was.name, was.Spread, is.Spread})
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(after)) {
		if before[name] == nil {
			d.Alone = append(d.Alone, name)
		}
	}
	return d
}

// figure is one value to compare.
type figure struct {
	row, name string
	Spread
}

// onceWithin is the relative spread, in each direction, that is assumed for a series with one value.
const onceWithin = 0.1

// spreads returns the figures of each comparison and measurement, keyed by its part and name.
func (f *File) spreads() map[string][]figure {
	all := make(map[string][]figure)
	for part, p := range f.Parts {
		for _, c := range p.Comparisons {
			name := part + ": " + c.Name
			for _, one := range c.Contestants {
				all[name] = append(all[name], one.figures(c.base())...)
			}
		}
		for _, s := range p.Series {
			name := part + ": " + s.Measurement
			spread := SpreadOf(s.Values)
			if len(s.Values) == 1 {
				by := onceWithin * math.Abs(spread.Median)
				spread.Low = spread.Median - by
				spread.High = spread.Median + by
			}
			all[name] = append(all[name], figure{s.Row, s.Figure, spread})
		}
	}
	return all
}

func find[T any](all []T, is func(T) bool) *T {
	if i := slices.IndexFunc(all, is); i >= 0 {
		return &all[i]
	}
	return nil
}

// base returns the contestant that the others are compared with. Without a base, the figures are
// absolute.
func (c *Comparison) base() *Contestant {
	if base := find(c.Contestants, func(one Contestant) bool { return one.Name == c.Base }); base != nil {
		return base
	}
	return &Contestant{PerSecond: []float64{1}, CPU: []float64{1}}
}

func (c *Contestant) figures(base *Contestant) []figure {
	return []figure{
		{c.Name, "messages/s over the base", over(c.PerSecond, base.PerSecond)},
		{c.Name, "CPU/message over the base", over(c.CPU, base.CPU)},
		{c.Name, "allocations", SpreadOf(c.Allocations)},
		{c.Name, "bytes", SpreadOf(c.Bytes)},
	}
}
