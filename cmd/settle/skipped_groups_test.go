package main

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file tests that a pattern changes only rows that a stored fact describes, and says which groups it skips.

// standaloneUIWithControl returns a UI that knows the consumers in the control table.
func (s *site) standaloneUIWithControl() http.Handler {
	return settleui.NewStandalone(settleui.Options{
		Tables: []sqlq.Browser{s.queueOf("jobs")}, Control: control.New(s.db, control.Options{}), Logger: slog.New(slog.DiscardHandler),
	})
}

// deadLetterInto lets an app dead-letter n jobs of each queue into a group.
func (s *site) deadLetterInto(group string, n int, queues ...string) {
	a := s.newApp()
	for _, name := range queues {
		s.enqueue(s.queueOf(name), n, settle.Message{Type: name, Body: []byte("fail")})
		a.Consume(s.queueOf(name), 1, failOrAck, app.With(settle.Options{DeadLetter: group}))
	}
	s.runUntil(a, "jobs WHERE queue = '"+group+"'", n*len(queues))
}

func TestDeadRedrive_SkipsAGroupThatAnUnselectedQueueShares(t *testing.T) {
	t.Parallel()
	for _, group := range []string{"orders.dead", "all.dead"} {
		s := newSite(t, kindSQLite)
		s.deadLetterInto(group, 1, "orders", "refunds")
		before := s.snapshot()
		for _, pattern := range []string{"orders", "refunds"} {
			skipped := s.run("dead redrive -all -queue " + pattern)
			assert.Equal(t, "0 dead letters redriven\n", skipped.out, pattern)
			assert.Contains(t, skipped.errs, `skipped: the queues ["orders" "refunds"] share it; pass the group as the argument`, pattern)
		}
		ui := s.standaloneUIWithControl()
		assert.Contains(t, visit(ui, "jobs", "state=dead&queues=refunds&ask=send+back").text(), "The group "+group+" is skipped, because the queues [\"orders\" \"refunds\"] share it")
		assert.Len(t, s.origins("dead list -each -queue refunds"), 2)
		assert.Equal(t, exitPartial, s.run("dead redrive -all -to refunds -queue refunds").code)
		assert.Empty(t, s.changedSince(before))

		assert.Contains(t, s.run("dead delete -dry-run -all -queue *").out, "2 dead letters")
		assert.Equal(t, "1 dead letter redriven\n", s.run("dead redrive -type refunds -to refunds -queue *").out)
		assert.Equal(t, []string{"refunds"}, s.origins("jobs list -state ready"))
	}
}

func TestDeadRedrive_ReturnsASharedGroupToItsQueues(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		n := 0
		for _, group := range []string{"orders.dead", "failed"} {
			for _, selection := range []string{group, "-queue *"} {
				s.deadLetterInto(group, 1, "orders", "refunds")
				assert.Equal(t, "2 dead letters redriven\n", s.run("dead redrive -all "+selection).out, selection)
				n++
				assert.Equal(t, n, s.countRows("jobs WHERE queue = 'orders'"), selection)
				assert.Equal(t, n, s.countRows("jobs WHERE queue = 'refunds'"), selection)
				assert.Equal(t, "2 jobs cancelled\n", s.run("jobs cancel -yes -all -queue *").out)
			}
		}
	})
}

func TestConfirmation_WarnsOfASharedGroup(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.deadLetterInto("orders.dead", 1, "orders", "refunds")
	asked := visit(s.standaloneUIWithControl(), "", s.sourceOf("orders")+"&ask=send+back")
	assert.Contains(t, asked.text(), "The queues orders, refunds share this dead-letter group. Each dead letter returns to its own queue, or to orders if")
}

func TestDead_SkipsADefaultGroupThatHasOnlyNewJobs(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		s.enqueue(s.queueOf("users.dead"), 3, settle.Message{})
		s.enqueue(s.queueOf("users.dead"), 2, settle.Message{Delay: time.Hour})
		for _, command := range []string{"delete -yes -all -queue *", "delete -yes -all -queue u*", "redrive -all -queue *"} {
			skipped := s.run("dead " + command)
			assert.Contains(t, skipped.out, "0 dead letters", command)
			assert.Contains(t, skipped.errs, `group "users.dead" skipped`, command)
		}
		assert.Contains(t, visit(s.standaloneUI(), "jobs", "state=dead&ask=delete").text(), "The group users.dead is skipped")
		for _, named := range []string{"users.dead", "-queue users.dead", "-queue users"} {
			assert.Contains(t, s.run("dead delete -dry-run -all "+named).out, "5 dead letters", named)
		}
	})
}

func TestQueueFlag_DividesALargeGroupByEachRowsFinalState(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		for _, group := range []string{"review", "users.dead"} {
			s.addFailed(settle.Message{To: group}, "rejected")
			s.markDead(group)
			s.enqueue(s.queueOf(group), 1100, settle.Message{Priority: 1}) // they come first in the index
		}
		s.enqueue(s.queueOf("backlog"), 21_000, settle.Message{Priority: 1})
		s.exec("UPDATE jobs SET attempt = 2, final_state = 'dead', priority = 0 WHERE id = %s", s.enqueue(s.queueOf("backlog"), 1, settle.Message{})[0])
		assert.Equal(t, "dry run: 22100 jobs would be cancelled\n", s.run("jobs cancel -dry-run -all -queue *").out)
		deleted := s.run("dead delete -yes -all -json -queue *")
		assert.Contains(t, deleted.out, `"skipped_groups":["users.dead"]`)
		assert.Equal(t, exitPartial, deleted.code)
		assert.Zero(t, s.countRows("jobs WHERE final_state = 'dead'"))
		assert.Equal(t, 23_200, s.countRows("jobs"))
	})
}

func TestQueueFlag_SkipsFinishedRowsWithANarrowPattern(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.seedTasks()
	s.exec("UPDATE tasks SET run_at = run_at + 3600000000 WHERE state = 'sent'")
	for _, action := range []string{"cancel", "run"} {
		skipped := s.run(tasksFlags + "jobs " + action + " -yes -all -queue s*")
		assert.Contains(t, skipped.out, "0 jobs", action)
		assert.Contains(t, skipped.errs, `group "sent" skipped`, action)
	}
	assert.Contains(t, s.run(tasksFlags+"jobs cancel -dry-run -all -queue sent").out, "5 jobs")
}

func TestQueueFlag_TakesTheNameOfADeadLetterGroup(t *testing.T) {
	t.Parallel()
	for _, group := range []string{"app.dead", "app_dlq", "review"} {
		s := newSite(t, kindSQLite)
		s.deadLetterInto(group, 3, "billing")
		s.enqueue(s.queueOf("app"), 1, settle.Message{})
		for _, pattern := range []string{group, "jobs/" + group, "billing"} {
			assert.Equal(t, []string{"billing", "billing", "billing"}, s.origins("dead list -each -queue "+pattern), pattern)
		}
		assert.Empty(t, s.origins("dead list -each -queue app"))
		assert.Equal(t, "3 dead letters redriven\n", s.run("dead redrive -all -queue "+group).out)
		assert.Equal(t, 3, s.countRows("jobs WHERE queue = 'billing' AND processed_at IS NULL"))
	}
}

func TestQueueFlag_ChangesNothingWithoutAFact(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		plain := engine.NewQueue(s.db.Database(), sqlq.Standard("plain", "plain"))
		require.NoError(t, plain.CreateTable(t.Context()))
		for _, group := range []string{"orders", "sent", "review", "reap.dead", "purge_dead"} {
			s.enqueue(plain, 1, settle.Message{To: group})
		}
		s.exec("UPDATE plain SET attempt = 2, cause = 'timeout'")
		before := s.snapshotOf("plain")
		const flags = "-table plain " + withoutControl
		for _, command := range []string{"jobs cancel -yes", "jobs cancel -dry-run", "jobs run -yes", "dead delete -yes", "dead redrive"} {
			skipped := s.run(flags + command + " -all -queue *")
			assert.Equal(t, exitPartial, skipped.code, command)
			for _, group := range []string{"orders", "sent", "review", "purge_dead"} {
				assert.Contains(t, skipped.errs, `group "`+group+`" skipped: it is not recorded`, command)
			}
		}
		ui := settleui.NewStandalone(settleui.Options{Tables: []sqlq.Browser{engine.NewQueue(s.db.Database(), sqlq.Standard("plain", "plain"))}})
		for _, query := range []string{"state=ready&ask=cancel", "state=dead&ask=delete"} {
			asked := visit(ui, "plain", query).text()
			assert.Contains(t, asked, "The group sent is skipped")
			assert.Contains(t, asked, "Nothing matches")
		}
		assert.Equal(t, before, s.snapshotOf("plain"))

		assert.Equal(t, []string{"orders", "review", "sent"}, s.origins(flags+"jobs list -state ready"))
		assert.Equal(t, []string{"purge", "reap"}, s.origins(flags+"dead list -each -queue *"))
		assert.Equal(t, []string{"purge_dead"}, s.origins(flags+"jobs list -state ready -queue purge_dead"))
		for _, named := range []string{
			"jobs cancel -queue sent", "jobs cancel purge_dead", "jobs cancel -queue purge_dead",
			"dead delete review", "dead delete -queue reap.dead", "dead delete -queue reap",
		} {
			words := strings.SplitN(named, " ", 3)
			changed := s.run(flags + words[0] + " " + words[1] + " -dry-run -all " + words[2])
			assert.Contains(t, changed.out, "dry run: 1 ", named)
			assert.Zero(t, changed.code, "%s: %s", named, changed.errs)
		}
	})
}

func TestQueueFlag_NeedsNoNameInTheAppsTable(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		s.deadLetterInto("orders.dead", 1, "orders")
		s.deadLetterInto("review", 1, "billing")
		s.exec("DELETE FROM settle_control WHERE expires_at > 0") // the workers have been down for long
		for _, queue := range []string{"orders", "only_enqueued", "purge_dead"} {
			s.enqueue(s.newApp().EnqueueOnly(queue), 1, settle.Message{})
		}
		for _, flags := range []string{"", withoutControl} {
			for command, want := range map[string]string{"jobs cancel": "3 jobs", "dead delete": "2 dead letters", "dead redrive": "2 dead letters"} {
				changed := s.run(flags + command + " -dry-run -all -queue *")
				assert.Contains(t, changed.out, want, flags+command)
				assert.Zero(t, changed.code, changed.errs)
			}
		}
		for _, ui := range []http.Handler{s.newApp().UI(), s.standaloneUI()} {
			assert.Contains(t, visit(ui, "jobs", "state=ready&ask=cancel").text(), "Cancel 3 ready jobs in 3 queues?")
			assert.Contains(t, visit(ui, "jobs", "state=dead&ask=delete").text(), "Delete 2 dead letters in 2 queues?")
		}
	})
}

func TestQueueFlag_NeedsNoNameInAnAppsTableWithoutTheRecord(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		a := app.New(engineDB{s.db.Database()}, app.Config{Table: sqlq.Standard("plain", ""), Logger: slog.New(slog.DiscardHandler)})
		early := a.EnqueueOnly("purge_dead")
		require.NoError(t, a.Migrate(t.Context()))
		s.enqueue(early, 1, settle.Message{})
		const cancel = "-table plain jobs cancel -dry-run -all -queue *"
		assert.Equal(t, callResult{out: "dry run: 1 job would be cancelled\n", errs: "queue \"purge_dead\": 1 job\n"}, s.run(cancel))

		s.enqueue(a.EnqueueOnly("late"), 1, settle.Message{})
		s.enqueue(a.Queue("consumed", 1), 1, settle.Message{Delay: time.Hour})
		s.runUntil(a, "settle_control WHERE parent = 'declared' OR parent = 'queues'", 3)
		s.enqueue(early, 1, settle.Message{To: "sent"})
		cancelled := s.run(cancel)
		assert.Equal(t, "dry run: 3 jobs would be cancelled\n", cancelled.out)
		assert.Contains(t, cancelled.errs, `group "sent" skipped`)

		require.NoError(t, a.Control.Forget(t.Context(), "plain/late"))
		assert.Contains(t, s.run(cancel).errs, `group "late" skipped`)
	})
}
