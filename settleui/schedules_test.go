package settleui_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

const schedulesView = "?view=schedules"

var scheduleName = regexp.MustCompile(`<th scope="row" class="name">([^<]*) <span`)

func (p view) scheduleNames() (names []string) {
	for _, found := range scheduleName.FindAllStringSubmatch(p.html, -1) {
		names = append(names, found[1])
	}
	return names
}

// scheduleRow returns the part of the page with one schedule.
func (p view) scheduleRow(name string) view {
	p.visitor.t.Helper()
	_, rest, found := strings.Cut(p.html, `class="name">`+name+" <span")
	require.True(p.visitor.t, found, "%s in %s", name, p.text())
	p.html, _, _ = strings.Cut(rest, "</tr>")
	return p
}

// startEntry runs at start and then yearly. Its jobs have its name as their type.
func startEntry(name string, to schedule.Target) schedule.Entry {
	return schedule.Entry{
		Name: name, When: schedule.Cron("0 0 1 6 *", "UTC"), To: to, RunOnStart: true,
		Message: func(time.Time) settle.Message { return settle.Message{Type: name, Body: []byte("secret argument")} },
	}
}

func outcomeOfType(_ context.Context, d *settle.Delivery) settle.Outcome {
	switch d.Type {
	case "dead":
		return settle.DeadLetter(errors.New("secret error"))
	case "retrying":
		return settle.RetryAfter(time.Hour, errors.New("secret error"))
	case "dropped":
		return settle.Drop(errors.New("secret error"))
	case "scheduled":
		return settle.Snooze(time.Hour)
	}
	return settle.Ack()
}

// runSchedules runs a scheduler and consumes q until every run at start has an outcome.
func (d *database) runSchedules(q sqlq.Queue, deadLetter string, entries ...schedule.Entry) (*schedule.Scheduler, *visitor) {
	s := &schedule.Scheduler{DB: d.DB, Entries: entries}
	require.NoError(d.t, errors.Join(q.CreateTable(d.t.Context()), s.CreateTable(d.t.Context())))
	rt := &settle.Runtime{Logger: d.log.logger()}
	rt.Handle(q, outcomeOfType, settle.Options{MaxAttempts: 5, DeadLetter: deadLetter})
	rt.Add(s)
	v := &visitor{t: d.t, page: settleui.New(rt, settleui.Options{Schedulers: []*schedule.Scheduler{s}})}
	run(d.t, rt)
	time.Sleep(10 * time.Second)
	synctest.Wait()
	return s, v
}

func TestSchedules_ShowTheOutcomesOfRuns(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		q := d.Queue(sqlq.Jobs("work", "Reports"))
		outcomes := []string{"dead", "dropped", "retrying", "scheduled", "succeeded"}
		var entries []schedule.Entry
		for _, name := range outcomes {
			entries = append(entries, startEntry(name, q))
		}
		s, own := d.runSchedules(q, "graveyard", entries...)
		for _, v := range []*visitor{own, d.standalone(settleui.Options{Tables: []sqlq.Browser{q}, Schedulers: []*schedule.Scheduler{{DB: d.DB}}})} {
			page := v.open(schedulesView)
			assert.NotContains(t, page.html, "secret")
			assert.Contains(t, page.text(), "All 5 Problems 1 Failed 3 Unfinished 1 Succeeded 1")
			for _, name := range outcomes {
				assert.Contains(t, page.scheduleRow(name).text(), name+" 10 s ago at start")
			}
			assert.Contains(t, page.scheduleRow("retrying").follow("retrying").text(), "secret error")
			assert.Contains(t, page.scheduleRow("succeeded").follow("work/Reports").text(), "No ready jobs")
			assert.Equal(t, outcomes[:3], page.follow("Failed").scheduleNames())
		}
		assert.Contains(t, own.open(schedulesView).scheduleRow("dead").follow("dead").text(), "Dead letter")

		_, err := q.Purge(t.Context(), time.Second)
		require.NoError(t, err)
		row := own.open(schedulesView).scheduleRow("succeeded")
		assert.Contains(t, row.text(), "purged 10 s ago")
		assert.NotContains(t, row.html, "job=")

		for range 2 {
			require.NoError(t, s.RunNow(t.Context(), "succeeded"))
			time.Sleep(5 * time.Second)
		}
		row = own.open(schedulesView).scheduleRow("succeeded")
		assert.Regexp(t, `succeeded 5 s ago manual succeeded, \S+ \S+ UTC, manual purged, \S+ \S+ UTC, at start`, row.text())
		assert.Contains(t, row.follow("succeeded, ").text(), "secret argument")
	})
}

func TestSchedules_FindDeadLettersWithoutTheJobRecord(t *testing.T) {
	for _, deadLetter := range []string{"emails.dead", "graveyard", "table:letters"} {
		t.Run(deadLetter, func(t *testing.T) {
			inBubble(t, func(t *testing.T, d *database) {
				letters := d.emails.Table()
				letters.Name = "letters"
				require.NoError(t, d.Queue(letters).CreateTable(t.Context()))
				_, v := d.runSchedules(d.emails, deadLetter, startEntry("dead", d.emails), startEntry("done", d.emails))
				page := v.open(schedulesView)
				assert.Contains(t, page.scheduleRow("dead").follow("dead").text(), "Dead letter")
				assert.Contains(t, page.scheduleRow("done").text(), "completed")
			})
		})
	}
}

func TestSchedules_ShowASkippedRunWithTheJobThatHasItsKey(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		_, v := d.runSchedules(d.emails, "emails.dead", schedule.Entry{
			Name: "sync", When: schedule.Every(4 * time.Second), To: d.emails,
			Message: func(time.Time) settle.Message {
				return settle.Message{Type: "retrying", Unique: settle.Unique{Key: "all"}}
			},
		})
		assert.Contains(t, v.open(schedulesView+"&state=skipped").scheduleRow("sync").follow("skipped").text(), "secret error")
	})
}

func TestSchedules_FollowTheHolderOfASkippedRun(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctx := t.Context()
		held := settle.Message{Type: "retrying", Unique: settle.Unique{Key: "all"}}
		require.NoError(t, d.emails.Publish(ctx, held)) // not by the schedule
		s, own := d.runSchedules(d.emails, "emails.dead",
			schedule.Entry{Name: "sync", When: schedule.Every(8 * time.Second), To: d.emails, Message: func(time.Time) settle.Message { return held }},
			schedule.Entry{Name: "ended", When: schedule.Every(4 * time.Second), To: d.emails, Message: func(at time.Time) settle.Message {
				return settle.Message{Type: "dead", Unique: settle.Unique{Key: at.Format(time.DateOnly), For: time.Hour}}
			}},
		)
		for _, v := range []*visitor{own, d.standalone(settleui.Options{Schedulers: []*schedule.Scheduler{{DB: s.DB}}})} {
			page := v.open(schedulesView)
			assert.Equal(t, []string{"sync", "ended"}, page.scheduleNames(), "problems come first")
			assert.Equal(t, []string{"sync"}, page.follow("Failed").scheduleNames(), "a timed key names no holder")
			assert.Contains(t, page.scheduleRow("sync").text(), "skipped 2 s ago earlier job: retrying")
		}

		update := func(assignments string) view {
			_, err := d.SQL().Exec("UPDATE jobs SET " + assignments + " WHERE id = 1")
			require.NoError(t, err)
			return own.open(schedulesView + "&state=failed")
		}
		assert.Contains(t, update("retry_after = created_at").text(), "earlier job: retrying", "the retry waits for a worker")
		assert.Contains(t, update("queue = 'emails.dead'").text(), "earlier job: dead")
		assert.Empty(t, update("queue = 'emails', processed_at = created_at").scheduleNames())
	})
}

func TestSchedules_ShowWhatIsKnownOfOtherTargets(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		box := outbox.New(d.DB, outbox.Standard("events"), outbox.Options{Logger: d.log.logger()})
		elsewhere := d.Queue(sqlq.Jobs("elsewhere", "main"))
		require.NoError(t, errors.Join(box.CreateTable(t.Context()), elsewhere.CreateTable(t.Context())))
		s, _ := d.runSchedules(d.emails, "emails.dead", startEntry("relayed", box), startEntry("foreign", elsewhere))
		page := d.standalone(settleui.Options{Outboxes: []*outbox.Box{box}, Schedulers: []*schedule.Scheduler{s}}).open(schedulesView)
		assert.Contains(t, page.scheduleRow("relayed").text(), "events No runs recorded")
		assert.Equal(t, http.StatusOK, page.scheduleRow("relayed").follow("events").code)
		assert.Contains(t, page.scheduleRow("foreign").text(), "elsewhere/main ready")
		assert.NotContains(t, page.scheduleRow("foreign").html, "href", "the UI has no pages for that table")

		page = d.standalone(settleui.Options{Schedulers: []*schedule.Scheduler{{DB: d.DB}}}).open(schedulesView)
		assert.Contains(t, page.scheduleRow("foreign").text(), "elsewhere/main unknown")

		_, err := d.SQL().Exec("DROP TABLE elsewhere")
		require.NoError(t, err)
		page = d.standalone(settleui.Options{Schedulers: []*schedule.Scheduler{s}}).open(schedulesView)
		assert.Contains(t, page.html, `<p class="error">`)
		assert.Contains(t, page.scheduleRow("foreign").text(), "unknown", "a failed look-up is no purge")
	})
}

func TestSchedules_AreFilteredSortedAndPaged(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		entries := []schedule.Entry{startEntry("retrying", d.emails)}
		for i := range 44 {
			e := startEntry(fmt.Sprintf("Job-%02d", i), d.emails.WithQueue(fmt.Sprint("tenant-", 9-i%10)).(schedule.Target))
			e.When = schedule.Every(time.Duration(100-i) * time.Hour)
			e.RunOnStart = false
			entries = append(entries, e)
		}
		s, v := d.runSchedules(d.emails, "emails.dead", entries...)
		first := v.open(schedulesView)
		assert.Len(t, first.scheduleNames(), 20)
		assert.Equal(t, []string{"retrying", "Job-00"}, first.scheduleNames()[:2], "problems come first")
		last := first.follow("Next page").follow("Next page")
		assert.Contains(t, last.text(), "41 to 45 of 45.")
		assert.NotContains(t, last.text(), "Next page")
		assert.Contains(t, last.follow("Previous page").text(), "21 to 40 of 45.")
		assert.Equal(t, last.scheduleNames(), v.open(schedulesView+"&page=9223372036854775807").scheduleNames())

		assert.Equal(t, []string{"Job-40", "Job-41", "Job-42", "Job-43"}, v.open(schedulesView+"&text=JOB-4").scheduleNames())
		assert.Equal(t, []string{"Job-04", "Job-14", "Job-24", "Job-34"}, v.open(schedulesView+"&text=tenant-5").scheduleNames())
		assert.Contains(t, v.open(schedulesView+"&text=absent").text(), "No schedule matches.")

		status, err := s.Status(t.Context())
		require.NoError(t, err)
		soonest := status[0]
		for _, st := range status {
			if st.Next.Before(soonest.Next) {
				soonest = st
			}
		}
		require.NoError(t, s.RunNow(t.Context(), "Job-31"))
		for order, want := range map[string]string{"name": "Job-00", "queue": "Job-09", "last": "Job-31", "next": soonest.Name} {
			assert.Equal(t, want, v.open(schedulesView + "&text=job-&sort=" + order).scheduleNames()[0], order)
		}

		ran := v.open(schedulesView + "&text=job-43&sort=name").submit()
		assert.Contains(t, ran.text(), "A job of “Job-43” was enqueued")
		assert.Equal(t, []string{"Job-43"}, ran.scheduleNames(), "the filter stays")

		require.NoError(t, s.Remove(t.Context(), "Job-20"))
		_, err = d.SQL().Exec("UPDATE schedules SET last_at = '1999-01-01T00:00:00Z' WHERE entry LIKE 'job-20%'")
		require.NoError(t, err)
		assert.Equal(t, "job-20", v.open(schedulesView).scheduleNames()[0])
		assert.Equal(t, []string{"job-20"}, v.open(schedulesView).follow("Overdue").scheduleNames())

		for _, invalid := range []string{"sort=size", "state=late", "page=0", "page=x"} {
			page := v.open(schedulesView + "&" + invalid)
			assert.Equal(t, http.StatusBadRequest, page.code, invalid)
			assert.Contains(t, page.text(), "; use ", invalid)
		}
	})
}
