package figures

import (
	"maps"
	"math"
	"slices"
)

// This file finds what has moved between two files.

// Move is a figure that is not what it was.
type Move struct {
	Comparison string // or the measurement of a series; with its part
	Contestant string // or the row
	Figure     string
	Old, New   Spread
}

// Spread is the median of a figure, the lowest and the highest.
type Spread struct{ Median, Low, High float64 }

// apart reports whether two spreads tell of different things: the median of each is outside the other.
func apart(a, b Spread) bool { return outside(a.Median, b) && outside(b.Median, a) }

func outside(x float64, s Spread) bool { return x < s.Low || x > s.High }

// SpreadOf returns the spread of some values; that of none is zero.
func SpreadOf(values []float64) Spread {
	n := len(values)
	if n == 0 {
		return Spread{}
	}
	all := slices.Sorted(slices.Values(values))
	return Spread{Median: (all[(n-1)/2] + all[n/2]) / 2, Low: all[0], High: all[n-1]}
}

// over returns the spread of values, each over the median of the base.
func over(values, base []float64) Spread {
	s := SpreadOf(values)
	by := SpreadOf(base).Median
	if by == 0 {
		return Spread{}
	}
	return Spread{Median: s.Median / by, Low: s.Low / by, High: s.High / by}
}

// Difference is what two files say of the same.
type Difference struct {
	Moves    []Move   // what moved beyond its spread
	Compared int      // figures that are in both
	Alone    []string // comparisons and measurements that are in one of them
}

// Compare compares two files. Speed and processor time are taken relative to the median of the comparison's base, so that another machine is
// no move. Series are taken as they are.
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

// figure is what is compared.
type figure struct {
	row, name string
	Spread
}

// onceWithin is taken for the spread of a series that was measured once, to either side.
const onceWithin = 0.1

// spreads are the figures of each comparison and measurement, by its name and that of its part.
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

// base is the contestant that the others are compared with; without one the figures stand for themselves.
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
