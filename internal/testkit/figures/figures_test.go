package figures

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// measured returns a file with one comparison: ours against a contestant that handles base messages
// per second.
func measured(base float64, ours Contestant) *File {
	ours.Name = "settle"
	raw := Contestant{Name: "raw", PerSecond: []float64{base * 0.9, base, base * 1.1}, CPU: []float64{1e6 / base}, Allocations: []float64{3}, Bytes: []float64{200}}
	return &File{Parts: map[string]Part{"rabbit": {
		Conditions:  Conditions{Measured: time.Date(2026, 12, 21, 5, 0, 0, 0, time.UTC), CPUs: 2},
		Comparisons: []Comparison{{Name: "ack", Base: "raw", Messages: 1000, Contestants: []Contestant{raw, ours}}},
	}}}
}

// A figure is reported only if it is outside the spread of both runs. A faster machine, which speeds
// up the base as well, is not a change.
func TestCompare_ReportsOnlyChangesBeyondTheSpread(t *testing.T) {
	old := measured(1000, Contestant{PerSecond: []float64{900, 800, 1000}, CPU: []float64{900, 1000, 1100}, Allocations: []float64{7}, Bytes: []float64{500}})
	for name, c := range map[string]struct {
		now  *File
		want []string
	}{
		"the same":        {old, nil},
		"within":          {measured(1000, Contestant{PerSecond: []float64{950, 850, 1050}, CPU: []float64{950, 1050, 1150}, Allocations: []float64{7}, Bytes: []float64{500}}), nil},
		"another machine": {measured(10_000, Contestant{PerSecond: []float64{9000, 8000, 10_000}, CPU: []float64{90, 100, 110}, Allocations: []float64{7}, Bytes: []float64{500}}), nil},
		"slower":          {measured(1000, Contestant{PerSecond: []float64{700, 600, 790}, CPU: []float64{1000}, Allocations: []float64{7}, Bytes: []float64{500}}), []string{"messages/s over the base"}},
		"one allocation":  {measured(1000, Contestant{PerSecond: []float64{900}, CPU: []float64{1000}, Allocations: []float64{8}, Bytes: []float64{500}}), []string{"allocations"}},
	} {
		t.Run(name, func(t *testing.T) {
			d := Compare(old, c.now)
			assert.Equal(t, 8, d.Compared)
			assert.Empty(t, d.Alone)
			var reported []string
			for _, m := range d.Moves {
				assert.Equal(t, "settle", m.Contestant)
				reported = append(reported, m.Figure)
			}
			assert.Equal(t, c.want, reported)
		})
	}
	moves := Compare(old, measured(1000, Contestant{PerSecond: []float64{500}, CPU: []float64{1000}, Allocations: []float64{7}, Bytes: []float64{500}})).Moves
	require.Len(t, moves, 1)
	assert.Equal(t, Spread{Median: 0.9, Low: 0.8, High: 1}, moves[0].Old)
	assert.Equal(t, Spread{Median: 0.5, Low: 0.5, High: 0.5}, moves[0].New)
}

// A series with several values is compared by its spread. A series with one value must change by more
// than a tenth.
func TestCompare_ReportsChangedSeries(t *testing.T) {
	series := func(values ...float64) *File {
		return &File{Parts: map[string]Part{"queues": {Series: []Series{{Measurement: "idle", Row: "SQLite", Figure: "heap, kB", Values: values}}}}}
	}
	assert.Equal(t, Difference{Compared: 1}, Compare(series(20, 30, 40), series(25, 35, 45)))
	assert.Equal(t, Difference{Compared: 1}, Compare(series(30), series(32)))
	assert.Len(t, Compare(series(30), series(36)).Moves, 1)
	assert.Equal(t, []Move{{"queues: idle", "SQLite", "heap, kB", Spread{30, 20, 40}, Spread{55, 50, 60}}}, Compare(series(20, 30, 40), series(50, 55, 60)).Moves)
	assert.Equal(t, Difference{Alone: []string{"queues: idle"}}, Compare(series(30), &File{}))
}

func TestCompare_ListsResultsThatAreInOnlyOneFile(t *testing.T) {
	one := measured(1000, Contestant{})
	assert.Equal(t, Difference{Alone: []string{"rabbit: ack"}}, Compare(one, &File{}))
	assert.Equal(t, Difference{Alone: []string{"rabbit: ack"}}, Compare(&File{}, one))
}

func TestFile_RoundTrips(t *testing.T) {
	path := filepath.Join(t.TempDir(), "results.json")
	none, err := Read(path)
	require.NoError(t, err)
	assert.Empty(t, none.Parts)

	f := measured(1000, Contestant{PerSecond: []float64{900}, Notes: map[string][]float64{"statements": {1.5}}})
	require.NoError(t, f.Write(path))
	got, err := Read(path)
	require.NoError(t, err)
	assert.Equal(t, f, got)

	require.NoError(t, os.WriteFile(path, []byte("## Results"), 0o644))
	_, err = Read(path)
	assert.ErrorContains(t, err, path)
}
