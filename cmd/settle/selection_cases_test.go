package main

import (
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file has examples of selections in the command and the web UI. model_test.go generates more.

const withoutControl = "-control-table missing "

func (s *site) queueOf(name string) *engine.Queue { return s.orders.WithQueue(name).(*engine.Queue) }

// standaloneUI returns a UI that knows no consumer.
func (s *site) standaloneUI() http.Handler {
	return settleui.NewStandalone(settleui.Options{Tables: []sqlq.Browser{s.queueOf("jobs")}, Logger: slog.New(slog.DiscardHandler)})
}

// addFailed stores a job that has failed once. It is retrying if it has a delay.
func (s *site) addFailed(m settle.Message, cause string) {
	s.exec("UPDATE jobs SET attempt = 2, cause = '%s' WHERE id = %s", cause, s.enqueue(s.orders, 1, m)[0])
}

// markDead gives the rows of some groups the final state of dead letters.
func (s *site) markDead(groups ...string) {
	s.exec("UPDATE jobs SET attempt = 2, final_state = 'dead' WHERE queue IN ('%s')", strings.Join(groups, "', '"))
}

// sourceOf returns the parameter that opens a queue in the UI.
func (s *site) sourceOf(queue string) string {
	return "source=" + url.QueryEscape(s.queueOf(queue).Name())
}

// linkBefore returns the query of the last link that precedes a text.
func (p webPage) linkBefore(t *testing.T, text string) string {
	t.Helper()
	before, _, found := strings.Cut(p.html, text)
	require.True(t, found, p.text())
	links := regexp.MustCompile(`(?:href|action)="\?([^"]*)"`).FindAllStringSubmatch(before, -1)
	return html.UnescapeString(links[len(links)-1][1])
}

func TestCause_SelectsOnlyItsOwnRetries(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		for i := range 12 {
			status := 503
			if i < 5 {
				status = 410
			}
			s.addFailed(settle.Message{Delay: time.Hour}, fmt.Sprintf(`Post "https://pay.example/orders/%d/capture": status %d`, 48100+i, status))
		}
		hint := causeHint.FindStringSubmatch(s.run("jobs causes").errs)
		require.NotNil(t, hint)
		assert.Len(t, s.origins(hint[1]), 7)
		assert.Len(t, s.origins("jobs list -text pay.example orders"), 12)
		gone := causeID(`Post "https://pay.example/orders/99999/capture": status 410`)
		assert.Contains(t, s.run("jobs causes -json").out, `"cause_id":"`+gone+`"`)
		assert.Contains(t, s.run("jobs cancel -dry-run -cause-id "+gone+" orders").out, "5 jobs")
		assert.Contains(t, s.run("jobs cancel -yes -cause-id 410 orders").errs, "CAUSE ID column of settle jobs causes")
		assert.Contains(t, s.run("jobs cancel -yes -state retrying -cause-id= orders").errs, "-cause-id is empty")

		ui := s.standaloneUI()
		list := visit(ui, "", s.sourceOf("orders")+"&state=retrying&view=causes").linkBefore(t, "status 410")
		asked := visit(ui, "", list+"&ask=cancel")
		assert.Contains(t, asked.text(), "Cancel 5 retrying jobs?")
		asked.confirmAndWait(t)
		assert.Equal(t, 7, s.countRows("jobs WHERE processed_at IS NULL AND cause LIKE '%503'"))
		assert.Equal(t, 7, s.countRows("jobs WHERE processed_at IS NULL"))
	})
}

func TestQueueFlag_RunsAndPrioritizesJobsWithARenamedPayload(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		table := sqlq.Jobs("renamed", "emails")
		table.Payload = "body"
		emails := engine.NewQueue(s.db.Database(), table)
		require.NoError(t, emails.CreateTable(t.Context()))
		s.enqueue(emails, 2, settle.Message{Delay: time.Hour})
		const flags = "-table renamed -column Payload=body jobs "
		assert.Equal(t, "2 jobs set to priority 3\n", s.run(flags+"priority -to 3 -yes -all -queue *").out)
		assert.Equal(t, "2 jobs made due now\n", s.run(flags+"run -yes -all -queue *").out)
		assert.JSONEq(t, `{"done":2,"skipped":0,"refused":0,"refusals":[]}`, s.run(flags+"cancel -yes -all -json -queue *").out)
	})
}

func TestQueueFlag_SelectsAJobByItsID(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		id := s.enqueue(s.orders, 2, settle.Message{})[1]
		s.enqueue(s.queueOf("emails"), 1, settle.Message{ID: "mail-7"})
		assert.Equal(t, "1 job cancelled\n", s.run("jobs cancel -yes -id mail-7 -queue *").out)
		assert.Equal(t, "0 jobs cancelled\n", s.run("jobs cancel -yes -queue * -id 0"+id).out)
		assert.Equal(t, "1 job cancelled\n", s.run("jobs cancel -yes -queue * -id "+id).out)
		assert.Equal(t, 1, s.countRows("jobs WHERE processed_at IS NULL"))
	})
}

func TestDeadRedrive_DoesNotGuessTheQueueInASharedDefaultGroup(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	a := s.newApp()
	for _, name := range []string{"orders", "billing"} {
		s.enqueue(s.queueOf(name), 1, settle.Message{Body: []byte("fail")})
		a.Consume(s.queueOf(name), 1, failOrAck, app.With(settle.Options{DeadLetter: "orders.dead"}))
	}
	s.runUntil(a, "jobs WHERE queue = 'orders.dead'", 2)
	s.exec("UPDATE jobs SET headers = NULL WHERE instr(headers, 'billing')") // as an earlier release leaves them
	redriven := s.run("dead redrive -all orders.dead")
	assert.Equal(t, exitPartial, redriven.code)
	assert.Contains(t, redriven.errs, "original queue unknown")
	assert.Equal(t, 1, s.countRows("jobs WHERE queue = 'orders' AND processed_at IS NULL"))
	assert.Zero(t, s.run("dead redrive -all -from billing orders.dead").code)
	assert.Equal(t, 1, s.countRows("jobs WHERE queue = 'billing' AND processed_at IS NULL"))
}

func TestDeadDelete_SkipsAGroupThatAnUnselectedQueueShares(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	a := s.newApp()
	for _, name := range []string{"orders", "refunds"} {
		s.enqueue(s.queueOf(name), 1, settle.Message{Body: []byte("fail")})
		a.Consume(s.queueOf(name), 1, failOrAck, app.With(settle.Options{DeadLetter: "orders.dead"}))
	}
	s.runUntil(a, "jobs WHERE queue = 'orders.dead'", 2)
	for _, pattern := range []string{"orders", "ord*", "jobs/orders"} {
		assert.Contains(t, s.run("dead delete -all -yes -queue "+pattern).errs, "share it", pattern)
		assert.Equal(t, 2, s.countRows("jobs WHERE queue = 'orders.dead'"), pattern)
	}
	for _, selection := range []string{"-queue *", "-queue orders -queue refunds", "-queue orders.dead", "orders.dead"} {
		assert.Contains(t, s.run("dead delete -all -dry-run "+selection).out, "2 dead letters", selection)
	}
}

func TestFilter_IsRejectedPastItsLimit(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		s.enqueue(s.orders, 1, settle.Message{})
		s.enqueue(s.orders, 1, settle.Message{To: "orders.dead"})
		long := "a=" + strings.Repeat("x", 4095)
		ui := s.standaloneUI()
		for _, field := range []string{"text", "type", "key", "id", "argument"} {
			for _, command := range []string{"jobs list", "jobs list -queue *", "dead list -each -queue *"} {
				errs := s.run(command + " -" + field + " " + long).errs
				assert.Contains(t, errs, "the limit is 4096", command, field)
				assert.Less(t, len(errs), 1000)
			}
			assert.Contains(t, visit(ui, "", s.sourceOf("orders")+"&state=ready&"+field+"="+long).html, "the limit is 4096", field)
		}
		assert.NotContains(t, s.run("jobs list -text "+long[1:]).errs, "limit")
	})
}

func TestArgument_SelectsJobsAndDeadLetters(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		padding := strings.Repeat("x", 70_000) // more than a search reads with a row
		for _, to := range []string{"orders", "orders.dead"} {
			for _, body := range []string{`{"Order":10444}`, `{"Note":"` + padding + `","Order":10444}`, `{"Order":104440}`, `Order=10444`, `{"Order":10444}` + strings.Repeat(" ", 70_000) + "x"} {
				s.enqueue(s.orders, 1, settle.Message{To: to, Body: []byte(body), Headers: settle.Headers{"trace": "Order 10444"}})
			}
		}
		assert.Len(t, s.origins("jobs list -argument Order=10444"), 4)
		assert.Len(t, s.origins("dead list -each -argument Order=10444 -queue *"), 2)
		assert.Contains(t, s.run("jobs list -argument Order").errs, "is not PATH=VALUE")

		ui := s.standaloneUI()
		for _, list := range []string{s.sourceOf("orders"), "source=table+jobs"} {
			for _, state := range []string{"ready", "dead"} {
				assert.Len(t, listed(ui, list+"&argument=Order%3D10444&state="+state), 2, list+state)
			}
		}
		assert.Contains(t, visit(ui, "", "view=search&argument=%3Cb%3E").html, "&#34;&lt;b&gt;&#34; is not PATH=VALUE")
		asked := visit(ui, "", s.sourceOf("orders")+"&state=dead&argument=Order%3D10444&ask=delete")
		asked.confirmAndWait(t)
		assert.Equal(t, "2 jobs cancelled\n", s.run("jobs cancel -yes -argument Order=10444 -queue *").out)
		assert.Equal(t, 6, s.countRows("jobs WHERE processed_at IS NULL"))
	})
}

func TestCause_GroupsEmailAddresses(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	const ann = "mail to ann@example.com bounced"
	for _, cause := range []string{ann, "mail to bob.smith+1@mail.example.org bounced", "mail to 1234@5678 bounced"} {
		s.addFailed(settle.Message{To: "orders.dead"}, cause)
	}
	assert.Regexp(t, `\n +2 +mail to …@… bounced +`+causeID(ann), s.run("dead list orders.dead").out)
	assert.Contains(t, s.run("dead delete -dry-run -cause-id "+causeID(ann)+" orders.dead").out, "2 dead letters")
	assert.Contains(t, s.run("dead list -cause ann@ orders.dead").errs, "-cause-id "+causeID(ann)+" -cause ann@", "the hint selects no other address")

	ui := s.standaloneUI()
	assert.Contains(t, visit(ui, "", s.sourceOf("orders")).text(), "2 mail to …@… bounced")
	assert.Contains(t, visit(ui, "", s.sourceOf("orders")+"&ask=delete&cause="+causeID(ann)).text(), "Delete 2 dead letters?")
}
