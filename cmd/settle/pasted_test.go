package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

func TestFilters_FindOrExplainAPastedValue(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "emails"), "emails.dead")
	m := settle.Message{Key: "ann", Body: []byte(`{"name":"Zo\u00eb"}`)}
	require.NoError(t, q.Publish(t.Context(), m))
	require.NoError(t, q.WithQueue("emails.dead").Publish(t.Context(), m))
	for _, list := range [][2]string{{"jobs", "emails"}, {"dead", "emails.dead"}} {
		found := call(t, "", list[0], "list", "-text", "Zoë", list[1])
		assert.Contains(t, found.out, "name", list)
		assert.NotContains(t, found.errs, "must match too", list)
		assert.Contains(t, call(t, "", list[0], "list", "-key", "ann ", list[1]).errs, `-key "ann " must match too; without them it is -key ann`)
		assert.Contains(t, call(t, "", list[0], "list", "-id", "#1", list[1]).errs, "it is -id 1")
	}
	assert.NotContains(t, call(t, "body", "publish", "-id", "#1", "emails").errs, "must match too")
}
