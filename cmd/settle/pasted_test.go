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

func TestLimitsSet_ConfirmsAKeyWithOuterSpaces(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	set := func(flags ...string) callResult {
		return call(t, "", append(append([]string{"-url", s.url, "limits", "set", "-allow-unknown", "-by", "key", "-key", "acme ", "-rate", "5"}, flags...), "jobs/orders")...)
	}
	refused := set()
	assert.Equal(t, exitUsage, refused.code)
	assert.Contains(t, refused.errs, `-key "acme " has outer spaces`)
	assert.Zero(t, set("-dry-run").code)
	assert.NotContains(t, s.run("limits list").out, "acme")
	assert.Zero(t, set("-yes").code)
	assert.Contains(t, s.run("limits list").out, "'acme '")
}
