package main

import (
	"bytes"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/figures"
)

func write(t *testing.T, allocations float64) string {
	path := filepath.Join(t.TempDir(), "results.json")
	one := figures.Contestant{Name: "settle", PerSecond: []float64{10}, CPU: []float64{5}, Allocations: []float64{allocations}, Bytes: []float64{100}}
	f := figures.File{Parts: map[string]figures.Part{"rabbit": {Comparisons: []figures.Comparison{{Name: "ack", Contestants: []figures.Contestant{one}}}}}}
	require.NoError(t, f.Write(path))
	return path
}

func TestRun_PrintsChangedFigures(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, run([]string{write(t, 4), write(t, 5)}, &out))
	assert.Contains(t, out.String(), "rabbit: ack  settle      allocations  4 (4–4)  5 (5–5)  +25 %")
	assert.Contains(t, out.String(), "1 of 4 figures moved beyond their spread.")

	out.Reset()
	require.NoError(t, run([]string{write(t, 4), write(t, 4)}, &out))
	assert.Equal(t, "0 of 4 figures moved beyond their spread.\n", out.String())
}

func TestRun_NamesTheMissingFile(t *testing.T) {
	require.ErrorContains(t, run([]string{write(t, 1)}, &bytes.Buffer{}), "two files")
	require.ErrorContains(t, run([]string{write(t, 1), "nowhere.json"}, &bytes.Buffer{}), "nowhere.json")
}
