package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

// enqueueRunning stores n jobs that look as if a worker had claimed them for an hour.
func (s *site) enqueueRunning(n int, m settle.Message) []string {
	m.Delay = time.Hour
	ids := s.enqueue(s.orders, n, m)
	s.exec("UPDATE jobs SET attempt = 2, locked_until = retry_after, retry_after = created_at WHERE id IN (%s)", strings.Join(ids, ", "))
	return ids
}

func TestJobsCancel_NamesTheUnfinishedJobsThatItLeaves(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		for _, selection := range []string{"-key acme orders", "-key acme -queue ord*"} {
			s.exec("DELETE FROM jobs")
			s.enqueueRunning(1, settle.Message{Key: "globex"})
			running := s.enqueueRunning(3, settle.Message{Key: "acme"})
			s.enqueue(s.orders, 4, settle.Message{Key: "acme"})

			dry := s.run("jobs cancel -dry-run -json " + selection)
			assert.Equal(t, exitPartial, dry.code, selection)
			result := decodeAll[struct {
				Matched    int
				Unfinished []struct{ Job, State string }
			}](t, dry.out)[0]
			assert.Equal(t, 4, result.Matched)
			require.Len(t, result.Unfinished, 3, selection)
			assert.Equal(t, running[0]+" running", result.Unfinished[0].Job+" "+result.Unfinished[0].State)
			assert.Zero(t, s.run("jobs cancel -dry-run -state waiting "+selection).code, "other states do not count")

			a := s.confirmAfter("jobs cancel "+selection, func() {
				s.exec("UPDATE jobs SET retry_after = locked_until, locked_until = NULL WHERE id = %s", running[1])
				require.NoError(t, s.orders.Cancel(t.Context(), running[2]))
				s.enqueue(s.orders, 1, settle.Message{Key: "acme"})
			})
			assert.Equal(t, "4 jobs cancelled\n", a.out)
			assert.Equal(t, exitPartial, a.code)
			assert.Contains(t, a.errs, "job "+running[0]+" not cancelled: it is running\njob "+running[1]+" not cancelled: it is retrying\n"+
				"settle: 2 matching jobs are still unfinished; repeat the command with -state waiting,running")

			assert.Equal(t, "2 jobs cancelled\n", s.run("jobs cancel -yes "+selection).out)
			only := s.run("jobs cancel " + selection)
			assert.Equal(t, exitPartial, only.code, "only a running job matches")
			assert.Contains(t, only.errs, "job "+running[0]+" not cancelled")
			assert.Zero(t, s.run("jobs cancel -yes -state waiting,running "+selection).code)
			assert.Zero(t, s.run("jobs cancel -yes "+selection).code)
			assert.Equal(t, 1, s.countRows("jobs WHERE processed_at IS NULL"))
		}
	})
}

func TestJobsCancel_NamesEveryJobThatStartsBeforeItIsCancelled(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, 150, settle.Message{Delay: time.Hour})
	a := s.confirmAfter("jobs cancel -all orders", func() {
		s.exec("UPDATE jobs SET attempt = 2, locked_until = retry_after, retry_after = created_at")
	})
	assert.Equal(t, exitPartial, a.code)
	assert.Equal(t, 150, strings.Count(a.errs, "not cancelled: it is running"))
}
