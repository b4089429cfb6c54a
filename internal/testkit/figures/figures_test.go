package figures

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFile_RoundTrips(t *testing.T) {
	path := filepath.Join(t.TempDir(), "results.json")
	none, err := Read(path)
	require.NoError(t, err)
	assert.Empty(t, none.Parts)

	ours := Contestant{Name: "settle", PerSecond: []float64{900}, Notes: map[string][]float64{"statements": {1.5}}}
	f := &File{Parts: map[string]Part{"rabbit": {
		Conditions:  Conditions{Measured: time.Date(2026, 12, 21, 5, 0, 0, 0, time.UTC), CPUs: 2},
		Comparisons: []Comparison{{Name: "ack", Base: "settle", Messages: 1000, Contestants: []Contestant{ours}}},
	}}}
	require.NoError(t, f.Write(path))
	got, err := Read(path)
	require.NoError(t, err)
	assert.Equal(t, f, got)

	require.NoError(t, os.WriteFile(path, []byte("## Results"), 0o644))
	_, err = Read(path)
	assert.ErrorContains(t, err, path)
}
