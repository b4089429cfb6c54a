package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestStatus_ReportsOverdueStoredSchedulesWithoutWorkers(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.addStore("stored_schedules", "a", "b", "punctual")
	assert.Zero(t, s.operate("status -check").code)

	s.exec("UPDATE stored_schedules SET due_at = 1, run_requested = '1970-01-01T00:00:00Z' WHERE schedule_name <> 'punctual'")
	a := s.operate("status -check")
	assert.Equal(t, exitAttention, a.code)
	assert.Equal(t, exitAttention, s.operate("status -check-urgent").code)
	assert.Contains(t, a.out, `Stored schedules that need attention: 2, such as "a".`)
	assert.Contains(t, a.out, "stored-schedules list -store stored_schedules -only problems")
	assert.Len(t, s.listStored("-store stored_schedules -only problems"), 2)
}
