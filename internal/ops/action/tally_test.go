package action

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/ops/reason"
)

func TestTally_IDSelectsExactlyItsRow(t *testing.T) {
	long := `Get "https://files.example/a?signature=` + strings.Repeat("x", 400) + `": `
	rows := [][]string{
		{long + "status 403", long + "status 403"},
		{long + "timeout"},
		{"order 48151: no stock", "order 7: no stock", "order 48152: no stock"},
		{"order 48151: gone", "order 48152: gone"},
		{"retry in 5s", "retry in 12.537s"},
		{"failed (SQLSTATE 23505)"},
		{"failed (SQLSTATE 23503)"},
		{""},
	}
	var tally Tally
	rowOf := make(map[string]*Cause)
	for _, causes := range rows {
		for _, cause := range causes {
			rowOf[cause] = tally.Add(Failure{Cause: cause})
		}
	}
	assert.Equal(t, len(rows), tally.Len())
	for _, row := range tally.Sorted() {
		for cause, own := range rowOf {
			assert.Equal(t, row == own, reason.Has(cause, row.ID), "%s in %s", cause, row.Text)
		}
	}
}
