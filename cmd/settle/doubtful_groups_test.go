package main

import (
	"log/slog"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file tests that a pattern changes no doubtful group, and says which ones it skips.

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
		assert.Contains(t, visit(ui, "jobs", "state=dead&queues=refunds&ask=send+back").text(), "The group "+group+" is skipped, because the queues orders, refunds share it")
		assert.Contains(t, s.run("dead list -queue refunds").errs, "share it; pass the group as the argument")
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

func TestDeadDelete_FindsTheOnlyDeadLetterOfALargeDefaultGroup(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.queueOf("users.dead"), 1500, settle.Message{Priority: 1})
	s.addFailed(settle.Message{To: "users.dead"}, "rejected")
	assert.Contains(t, s.run("dead delete -dry-run -all -queue *").out, "1501 dead letters")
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
	assert.Contains(t, s.run(tasksFlags+withoutControl+"jobs cancel -dry-run -all -queue n*").out, "2 jobs", "no such SQL is known")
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

func TestQueueFlag_NamesTheSkippedGroupOfANamedQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, 1, settle.Message{})
	s.addFailed(settle.Message{To: "orders_dlq"}, "rejected")
	s.enqueue(s.queueOf("orders_dlq"), 1, settle.Message{})
	for _, command := range []string{"redrive -all -queue orders", "delete -yes -all -queue *ders", "list -queue orders"} {
		assert.Contains(t, s.run(withoutControl+"-column FinalState= dead "+command).errs, `group "orders_dlq" skipped`, command)
	}
	assert.Contains(t, visit(s.standaloneUI(), "jobs", "state=dead&queues=orders&ask=send+back").text(), "The group orders_dlq is skipped")
	assert.NotContains(t, s.run("dead list -queue refunds").errs, "skipped")
}
