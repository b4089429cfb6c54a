package triage

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/reason"
)

func TestCauseGroups_IDSelectsExactlyItsRow(t *testing.T) {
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
	groups := CauseGroups{}
	groupOf := make(map[string]*CauseGroup)
	for _, causes := range rows {
		for _, cause := range causes {
			groupOf[cause] = groups.Add(&deadletter.Letter{Cause: cause})
		}
	}
	assert.Len(t, groups, len(rows))
	for _, g := range groups {
		for cause, own := range groupOf {
			assert.Equal(t, g == own, reason.Has(cause, g.ID), "%s in %s", cause, g.Cause)
		}
	}
	assert.Equal(t, reason.ID("order …: gone"), groupOf["order 48151: gone"].ID, "as in earlier releases")
}
