// Package outcometable checks the README's table of outcomes against each backend's code.
package outcometable

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

const firstHeading = "the handler returns"

// verdicts holds the verdict for the first cell of each row.
var verdicts = map[string]settle.Verdict{
	"`Ack()`":              {Action: settle.ActionAck},
	"`DeadLetter(err)`":    {Action: settle.ActionDeadLetter},
	"`Drop(err)`":          {Action: settle.ActionDrop},
	"`Retry(err)`":         {Action: settle.ActionRetry},
	"`RetryAfter(d, err)`": {Action: settle.ActionRetry, Delay: time.Second},
}

// Check finds the column whose heading links to file, and asserts that each cell starts with the text that
// describe returns for the row's verdict. root is the path of the repository, and file is relative to it.
func Check(t *testing.T, root, file string, describe func(settle.Verdict) string) {
	t.Helper()
	readme, err := os.ReadFile(filepath.Join(root, "README.md"))
	require.NoError(t, err)
	_, table, found := strings.Cut(string(readme), "| "+firstHeading+" ")
	require.True(t, found, "the README has no table that starts with %q", firstHeading)
	table, _, _ = strings.Cut(table, "\n\n")
	lines := strings.Split(table, "\n")
	column := slices.IndexFunc(strings.Split(lines[0], "|"), func(heading string) bool {
		return strings.Contains(heading, "]("+file+")")
	})
	require.Positive(t, column, "no heading links to %s", file)
	rows := lines[2:]
	require.Len(t, rows, len(verdicts))
	for _, row := range rows {
		cells := strings.Split(strings.Trim(row, "| "), " | ")
		require.Contains(t, verdicts, cells[0])
		want := describe(verdicts[cells[0]])
		require.NotEmpty(t, want, "the test does not describe the operation for %s", cells[0])
		assert.True(t, strings.HasPrefix(cells[column], want), "%s: %q must start with %q", cells[0], cells[column], want)
	}
}
