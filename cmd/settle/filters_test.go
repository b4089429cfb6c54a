package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

// This file tests that a selection keeps its filters, and that the causes cover the failed jobs that are due.

func TestRepeatedFlag_IsRejected(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	for _, body := range []string{`{"tenant":"t1","template":"promo"}`, `{"tenant":"t2","template":"promo"}`} {
		s.enqueue(s.orders, 1, settle.Message{Type: "mail", Body: []byte(body)})
		s.addFailed(settle.Message{To: "orders.dead", Body: []byte(body)}, "rejected")
	}
	before := s.snapshot()
	for _, command := range []string{"jobs cancel -yes ? orders", "jobs run -yes ? orders", "jobs priority -yes -to 1 ? orders", "dead delete -yes ? orders.dead", "dead redrive ? orders.dead"} {
		for _, flags := range []string{"-argument tenant=t1 -argument template=promo", "--text=t1 -text promo", "-key a -key b", "-type sms -type mail"} {
			rejected := s.run(strings.Replace(command, "?", flags, 1))
			assert.Equal(t, exitUsage, rejected.code, command)
			assert.Contains(t, rejected.errs, "is repeated, but takes one value", command)
		}
	}
	for command, flag := range map[string]string{
		"jobs list -argument tenant=t1 -argument template=promo orders": "argument",
		"jobs cancel -dry-run -type sms -type mail orders":              "type",
		"jobs list -n 1 -limit 9 orders":                                "limit",
		"-table other jobs list -table jobs orders":                     "table",
		"jobs cancel -dry-run -yes -dry-run=false orders":               "dry-run",
		"jobs cancel -yes -state ready -state scheduled orders":         "state",
		"dead delete -yes -since 1h -since 2h orders.dead":              "since",
		"dead list -cause a -cause b orders.dead":                       "cause",
		"batches list -state open -state failed":                        "state",
		"stored-schedules list -prefix a -prefix b":                     "prefix",
		"schedules -forget a -forget b":                                 "forget",
		"limits set -by key -key a -key b -rate 1 orders":               "key",
		"pause -for 1m -for 1h orders":                                  "for",
	} {
		rejected := s.run(command)
		assert.Equal(t, exitUsage, rejected.code, command)
		assert.Contains(t, rejected.errs, "-"+flag+" is repeated", command)
	}
	assert.Empty(t, s.changedSince(before))
	assert.Equal(t, callResult{out: "1 job cancelled\n"}, s.run("jobs cancel -yes -yes -text t1 -text t1 orders"))
}

func TestConfirmation_ListsTheFilters(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	for _, to := range []string{"orders", "orders.dead"} {
		for _, cause := range []string{"order 48151: no stock", "order 48152: no stock", "timeout"} {
			s.addFailed(settle.Message{To: to, Type: "ship", Body: []byte(`{"tenant":"t1"}`)}, cause)
		}
	}
	s.markDead("orders.dead")
	id := causeID("order 99999: no stock")
	filters := "filter: -cause-id " + id + " (order …: no stock)\nfilter: -type ship\nfilter: -argument 'tenant=t1'\n"
	flags := " -type ship -argument tenant=t1 -cause-id " + id
	for command, question := range map[string]string{
		"jobs cancel" + flags + " orders":      "cancel 2 jobs?",
		"jobs cancel" + flags + " -queue *":    "cancel 2 jobs?",
		"dead delete" + flags + " orders.dead": "delete 2 dead letters?",
		"dead delete" + flags + " -queue *":    "delete 2 dead letters?",
	} {
		screen, _ := s.answer(command, "n\n", nil)
		assert.Contains(t, screen, filters, command)
		assert.Contains(t, screen, question, command)
	}
	screen, _ := s.answer("dead delete -since 1h -cause stock orders.dead", "n\n", nil)
	assert.Contains(t, screen, "filter: -cause stock\nfilter: -since 1h\n")

	for _, list := range []string{s.sourceOf("orders"), "source=table+jobs"} {
		for _, action := range []string{"&state=ready&ask=cancel", "&state=dead&ask=delete"} {
			asked := visit(s.standaloneUI(), "", list+action+"&type=ship&cause="+id)
			assert.Contains(t, asked.text(), "Type: ship Cause: order …: no stock", list+action)
		}
	}
}

func TestJobsCauses_CoverFailedJobsThatAreDue(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		s.enqueue(s.orders, 5, settle.Message{})
		for _, delay := range []time.Duration{0, 0, time.Hour} {
			s.addFailed(settle.Message{Delay: delay}, "declined")
		}
		s.addFailed(settle.Message{}, "")
		causes := s.run("jobs causes")
		assert.Regexp(t, `\n +3 +declined .*\n +1 +\(none recorded\) .*\n$`, causes.out)
		assert.Regexp(t, `\n +1 +declined .*\n$`, s.run("jobs causes -state retrying").out)
		assert.Regexp(t, `\n +2 +declined .*\n +1 +\(none recorded\) .*\n$`, s.run("jobs causes -state ready").out)
		hint := causeHint.FindStringSubmatch(causes.errs)
		require.NotNil(t, hint, causes.errs)
		assert.Len(t, s.origins(hint[1]), 3)
		assert.Contains(t, s.run(strings.Replace(hint[1], "list", "run -dry-run", 1)).out, "1 job")

		rows := decodeAll[struct {
			ID string `json:"cause_id"`
		}](t, s.run("jobs causes -json").out)
		require.Len(t, rows, 2)
		assert.Equal(t, "1 job cancelled\n", s.run("jobs cancel -yes -queue * -cause-id "+rows[1].ID).out, "new jobs have no cause either")
		screen, code := s.answer("jobs cancel -cause-id "+rows[0].ID+" orders", "y\n", func() {
			s.exec("UPDATE jobs SET retry_after = created_at") // the last retry becomes due
		})
		assert.Zero(t, code, screen)
		assert.Equal(t, 5, s.countRows("jobs WHERE processed_at IS NULL"))
		assert.Contains(t, s.run("jobs causes").errs, "no matching failed jobs")
	})
}

func TestState_TakesSeveral(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, 1, settle.Message{})
	s.enqueue(s.orders, 2, settle.Message{Delay: time.Hour})
	s.addFailed(settle.Message{Delay: time.Hour}, "timeout")
	assert.Len(t, s.origins("jobs list -state Scheduled,ready,ready"), 3)
	for _, states := range []string{"ready,", "ready,cancelled", "ready,dead", "ready,completed"} {
		assert.Equal(t, exitUsage, s.run("jobs cancel -yes -state "+states+" orders").code, states)
	}
	assert.Equal(t, "2 jobs cancelled, 1 skipped\n", s.run("jobs cancel -yes -state ready,retrying orders 1 2 4").out)
}
