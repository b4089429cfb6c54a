package figures

import "slices"

// Spread is the median, the minimum and the maximum of a figure.
type Spread struct{ Median, Low, High float64 }

// SpreadOf returns the spread of values. It returns the zero Spread if there are none.
func SpreadOf(values []float64) Spread {
	n := len(values)
	if n == 0 {
		return Spread{}
	}
	all := slices.Sorted(slices.Values(values))
	return Spread{Median: (all[(n-1)/2] + all[n/2]) / 2, Low: all[0], High: all[n-1]}
}
