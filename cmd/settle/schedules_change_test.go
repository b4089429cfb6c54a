package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSchedules_PausesAndResumesAnEntry(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		s.exec("INSERT INTO schedules VALUES ('invoices: 30 6 * * * europe/berlin', '2020-01-15T05:30:00Z'), ('other: @daily', '2020-01-15T00:00:00Z')")
		s.grant(map[string]string{"schedules": "SELECT, INSERT, UPDATE"})
		type entry struct{ Paused, Overdue bool }
		list := func() []entry { return decodeAll[entry](t, s.operate("-json schedules").out) }

		paused := s.operate("schedules -pause Invoices")
		assert.Equal(t, "paused the schedule \"Invoices\"\n", paused.out)
		assert.Zero(t, paused.code)
		assert.Equal(t, []entry{{true, true}, {false, true}}, list())
		listed := s.operate("schedules")
		assert.Contains(t, listed.out, "paused, overdue")
		assert.Contains(t, listed.errs, "schedules -resume NAME")

		type result struct{ Table, Resumed string }
		assert.Equal(t, []result{{"schedules", "invoices"}}, decodeAll[result](t, s.operate("-json schedules -resume invoices").out))
		assert.Equal(t, []entry{{false, false}, {false, true}}, list())
	})
}

func TestSchedules_RejectsInvalidChanges(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.exec("INSERT INTO schedules VALUES ('a: @daily', '2020-01-15T00:00:00Z'), ('b: @daily', '2020-01-15T00:00:00Z')")
	before := s.snapshot()
	for _, c := range []struct {
		command, reason string
		code            int
	}{
		{"-pause absent", `has no entry "absent"`, exitNotFound},
		{"-resume=", `has no entry ""`, exitNotFound},
		{"-forget absent", "no retired entry", exitFailed},
		{"-pause a -forget b", "-pause cannot be combined with -forget", exitUsage},
		{"-pause a -pause b", "is repeated", exitUsage},
		{"-pause a b", "table does not exist", exitUsage},
		{"-pause a jobs", "not a schedule table", exitUsage},
		{"-pause a schedules other", "needs one schedule table", exitUsage},
	} {
		a := s.operate("schedules " + c.command)
		assert.Equal(t, c.code, a.code, c.command)
		assert.Contains(t, a.errs, c.reason, c.command)
	}
	require.Empty(t, s.changedSince(before))
}
