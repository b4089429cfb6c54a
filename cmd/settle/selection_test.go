package main

import (
	"bytes"
	"context"
	"database/sql"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// postpone moves a time column of all rows by one second, as if they had failed again.
func (s *site) postpone(table, column string) {
	second := map[string]string{kindSQLite: "1000000", kindPostgres: "INTERVAL '1 second'", kindMySQL: "INTERVAL 1 SECOND"}[s.kind]
	s.exec("UPDATE %s SET %s = %[2]s + %s", table, column, second)
}

// A row keeps its id when it is redriven and fails again, but it is then a new dead letter. A redrive
// or delete that read the row before that failure must leave it unchanged.
func TestWalk_SparesRowThatFailedAgainSinceItWasRead(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		s.enqueue(s.orders, 2, settle.Message{To: "orders.dead"})
		s.enqueue(s.deadTable(), 2, settle.Message{})
		s.addOutboxDeadLetters(2, "event")
		for _, c := range []struct {
			queue         deadletter.Queue
			table, column string
		}{
			{s.orders.DeadLetters("orders.dead"), "jobs", "retry_after"},
			{s.orders.DeadLetters("table:jobs_dead"), "jobs_dead", "retry_after"},
			{s.box.DeadLetters(), "outbox_relay", "due_at"},
		} {
			for _, change := range []func(context.Context, deadletter.Queue, deadletter.Filter, deadletter.Options) (deadletter.Result, error){
				deadletter.Redrive, deadletter.Delete,
			} {
				var before snapshot
				r, err := change(t.Context(), c.queue, deadletter.Filter{Only: func(*deadletter.Letter) bool {
					s.postpone(c.table, c.column)
					before = s.snapshot()
					return true
				}}, deadletter.Options{})
				require.NoError(t, err)
				assert.Equal(t, 2, r.Refused, c.table)
				assert.Empty(t, s.changedSince(before), c.table)
			}
		}
	})
}

// confirmAfter runs a command interactively. At the prompt it calls meanwhile, then answers yes.
func (s *site) confirmAfter(command string, meanwhile func()) callResult {
	var out, errs bytes.Buffer
	sh := &shell{in: &terminalInput{meanwhile, strings.NewReader("y\n")}, out: &out, errs: &errs, interactive: true}
	code := sh.run(s.t.Context(), append([]string{"settle", "-url", s.url}, strings.Fields(command)...))
	return callResult{out.String(), errs.String(), code}
}

func TestDeadDelete_SparesAndReportsRowsThatChangedSinceConfirmation(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	ids := s.enqueue(s.orders, 2, settle.Message{To: "orders.dead"})
	a := s.confirmAfter("dead delete -all orders.dead", func() {
		s.exec("UPDATE jobs SET cause = 'charged twice', retry_after = retry_after + 1 WHERE id = %s", ids[0])
	})
	assert.Equal(t, "1 dead letter deleted\n", a.out)
	assert.Equal(t, exitNotFound, a.code)
	assert.Contains(t, a.errs, "1 of 2")
	var cause sql.NullString
	require.NoError(t, s.db.SQL().QueryRow("SELECT cause FROM jobs").Scan(&cause))
	assert.Equal(t, "charged twice", cause.String)
}

func TestJobsChange_FailsIfSelectedJobWasMissed(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	for command, code := range map[string]int{"cancel": exitPartial, "priority -to 3": exitPartial, "run": exitOK} {
		s.exec("DELETE FROM jobs")
		ids := s.enqueue(s.orders, 2, settle.Message{Delay: time.Hour})
		a := s.confirmAfter("jobs "+command+" -state scheduled orders", func() {
			require.NoError(t, s.orders.Reschedule(t.Context(), ids[0], 0))
		})
		assert.Contains(t, a.out, "1 skipped", command)
		assert.Equal(t, code, a.code, command)
	}
}

func TestJobsCancel_ExplainsAJobThatHasGoneSinceItsSelection(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	ids := s.enqueue(s.orders, 2, settle.Message{})
	a := s.confirmAfter("jobs cancel -all orders", func() { s.exec("DELETE FROM jobs WHERE id = %s", ids[0]) })
	assert.Contains(t, a.out, "1 job cancelled")
	assert.Contains(t, a.errs, "job "+ids[0]+" not cancelled: no such job in this queue; it may have finished")
	assert.Equal(t, exitPartial, a.code)
}

func TestJobsCancel_KeepsAJobThatMovesBetweenWaitingStates(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		for _, selection := range []string{"orders", "-state waiting orders", "-state ready,scheduled,retrying orders", "-state waiting,running -queue orders"} {
			s.exec("DELETE FROM jobs")
			s.enqueue(s.orders, 1, settle.Message{Key: "other"})
			s.enqueue(s.orders, 2, settle.Message{Key: "acme"})
			s.enqueue(s.orders, 1250, settle.Message{Key: "acme", Delay: time.Hour})
			s.exec("UPDATE jobs SET attempt = 2 WHERE id %% 2 = 0")
			screen, code := s.answer("jobs cancel -key acme "+selection, "y\n", func() {
				s.exec("UPDATE jobs SET retry_after = created_at WHERE id %% 3 = 0")
				s.exec("UPDATE jobs SET attempt = 3 WHERE id %% 5 = 0")
			})
			assert.Contains(t, screen, "1252 jobs cancelled\n", selection)
			assert.Zero(t, code, screen)
			assert.Equal(t, 1, s.countRows("jobs WHERE processed_at IS NULL"), selection)
		}
	})
}

func TestConfirmation_ShowsUpToFiveErrors(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	for _, to := range []string{"orders", "orders.dead"} {
		for _, cause := range []string{"order 1001", "order 1001", "order 1002", "order 1003", "order 1004", "order 1005", "disk\x1b[2J full"} {
			s.addFailed(settle.Message{To: to}, cause)
		}
	}
	for _, command := range []string{"jobs cancel -all orders", "jobs cancel -all -queue orders", "dead delete -all orders.dead", "dead delete -all -queue orders"} {
		screen, _ := s.answer(command, "n\n", nil)
		assert.Equal(t, 4, strings.Count(screen, "last error: order 100"), screen)
		assert.Regexp(t, "last error: disk.* full\n(.*\n){3}last error: and others\n", screen)
		assert.NotContains(t, screen, "\x1b")
	}
}

func TestJobsChange_CountsEachJobOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, 1, settle.Message{})
	assert.Equal(t, "1 job cancelled\n", mustCall(t, "-url", s.url, "jobs", "cancel", "-yes", "orders", "1", "01"))
}

func TestDeadChange_RejectsValuesThatWouldBeIgnored(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	id := s.enqueue(s.orders, 1, settle.Message{To: "orders.dead", Type: "email"})[0]
	s.addOutboxDeadLetters(1, "email")
	before := s.snapshot()
	for _, args := range [][]string{
		{"delete", "-yes", "-type", "email", "-from", "", "outbox:outbox"},
		{"delete", "-yes", "-type", "email", "-until", "0001-01-01T00:00:00Z", "orders.dead"},
		{"redrive", "-all", "-to", "", "orders.dead"},
		{"edit", "-yes", "-body", "new", "-to", "", "orders.dead", id},
	} {
		assert.Equal(t, exitUsage, call(t, "", slices.Concat([]string{"-url", s.url, "dead"}, args)...).code, args)
	}
	a := call(t, "", "-url", s.url, "dead", "delete", "-dry-run", "-type", "email", "-from", "emails", "orders.dead")
	assert.Contains(t, a.errs, "warning: -from also selects the rows that do not record")
	assert.Empty(t, s.changedSince(before))
}

func TestDryRun_CountsOutboxRecordWithoutDestination(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.addOutboxDeadLetters(1, "event")
	s.exec("UPDATE outbox SET name = ''")
	assert.Equal(t, "dry run: 1 dead letter would be redriven\n", s.operate("dead redrive -dry-run -all outbox:outbox").out)
	assert.Equal(t, "1 dead letter redriven\n", s.operate("dead redrive -all outbox:outbox").out)
}
