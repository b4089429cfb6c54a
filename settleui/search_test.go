package settleui_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestSearch_FindsJobsInAllQueuesAndStates(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(12, settle.Message{To: "invoices", Body: []byte("<b>order 4711")})
		d.publish(1, settle.Message{Body: []byte("order 4711"), Delay: time.Hour})
		d.publish(1, settle.Message{Type: "poison", Key: "4711"})
		d.publish(1, settle.Message{Body: []byte("order 4712"), Delay: time.Hour})
		d.consume(nil)
		d.await(sqlq.JobDead, 1)
		v := d.standalone(settleui.Options{})

		assert.Contains(t, v.open("").follow("Search").text(), "Enter a filter")
		found := v.open("?view=search&text=4711")
		assert.Regexp(t, `jobs/emails scheduled .* jobs/emails dead .* jobs/invoices ready Show all matches`, found.text())
		assert.NotContains(t, found.text(), "4712")
		assert.NotContains(t, found.html, "<b>")
		assert.Len(t, found.follow("Show all matches").ids(), 12)
		assert.Contains(t, found.follow("14").text(), "Redrive")
		assert.NotContains(t, v.open(found.address+"&state=dead").text(), "jobs/invoices")
		assert.NotContains(t, v.open(found.address+"&queue=jobs/emails").text(), "jobs/invoices")
		assert.Contains(t, v.open(found.address+"&queue=absent").text(), "queue not found")
		assert.Contains(t, v.open("?view=search&type=absent").text(), "No job matches")
		assert.Equal(t, http.StatusBadRequest, v.open("?view=search&state=done").code)
	})
}

// slowTable never finishes a search. It fails for completed jobs.
type slowTable struct{ *sqlite.Queue }

func (s slowTable) WithQueue(string) sqlq.Browser { return s }

func (slowTable) Jobs(_ context.Context, q sqlq.JobQuery) (sqlq.JobPage, error) {
	if q.State == sqlq.JobCompleted {
		return sqlq.JobPage{}, errors.New("permission denied")
	}
	time.Sleep(q.Timeout)
	return sqlq.JobPage{Stopped: true, Next: "more"}, nil
}

func TestSearch_SaysWhatItCouldNotRead(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{})
		v := d.standalone(settleui.Options{Tables: []sqlq.Browser{slowTable{d.emails}}})
		text := v.open("?view=search&text=a").text()
		assert.Contains(t, text, "The search stopped early")
		assert.Contains(t, text, "permission denied")
		assert.NotContains(t, text, "No job matches")
		assert.Contains(t, v.open(d.at("view", "causes")).text(), "Only the first 0 jobs")
	})
}

func TestCauses_GroupRetryingJobsAndShowEachTypesAttemptLimit(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		router := job.NewRouter()
		slowly := job.Backoff(settle.Backoff{Base: time.Hour, Max: time.Hour})
		charge := job.Define[int]("charge", slowly, job.MaxAttempts(3))
		charge.Work(router, func(_ context.Context, order int, _ *settle.Delivery) error {
			return fmt.Errorf("order %d: <gateway> timeout", order)
		})
		ship := job.Define[int]("ship", slowly)
		ship.Work(router, func(context.Context, int, *settle.Delivery) error { return errors.New("no stock") })
		rt := &settle.Runtime{Logger: d.log.logger()}
		rt.Handle(d.emails, router.Handler(), settle.JobOptions(1, "emails.dead"))
		v := &visitor{t: t, page: settleui.New(rt, settleui.Options{})}
		for i, definition := range []*job.Type[int]{ship, charge, charge} {
			m, err := definition.Message(4711 + i)
			require.NoError(t, err)
			d.publish(1, m)
		}
		run(t, rt)
		d.await(sqlq.JobRetrying, 3)

		causes := v.open(d.at("state", "retrying")).follow("By cause")
		assert.Regexp(t, `Example 2 .*order …: <gateway> timeout charge #\d 1 .*no stock ship #1`, causes.text())
		assert.NotContains(t, causes.html, "<gateway>")
		assert.Contains(t, causes.html, `aria-current="true">Queues`)
		similar := causes.follow("order")
		assert.ElementsMatch(t, []string{"2", "3"}, similar.ids())
		assert.Contains(t, similar.text(), "timeout 1 of 3")
		assert.Contains(t, causes.follow("#1").text(), "Attempts 1 of 25")
		assert.NotContains(t, similar.follow("By cause").text(), "no stock")
	})
}

// scannedTable counts the lists of completed jobs. With step, each call of a scan stops after one match.
type scannedTable struct {
	*engine.Queue
	lists *atomic.Int64
	step  bool
}

func (s scannedTable) WithQueue(name string) sqlq.Browser {
	return scannedTable{s.Queue.WithQueue(name).(*engine.Queue), s.lists, s.step}
}

func (s scannedTable) Jobs(ctx context.Context, q sqlq.JobQuery) (sqlq.JobPage, error) {
	if q.State == sqlq.JobCompleted {
		s.lists.Add(1)
	}
	return s.Queue.Jobs(ctx, q)
}

func (s scannedTable) TableJobs() action.Reader {
	if s.step {
		return steppingReader{s.Queue.TableJobs()}
	}
	return s.Queue.TableJobs()
}

type steppingReader struct{ action.Reader }

func (r steppingReader) Search(ctx context.Context, q sqlq.JobQuery, sections []action.Section, isPart bool) (sqlq.JobPage, []int, error) {
	q.Limit = 1
	page, in, err := r.Reader.Search(ctx, q, sections, isPart)
	page.Stopped = page.Next != ""
	return page, in, err
}

func TestSearch_ScansTheCompletedJobsOfAllQueuesTogether(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{To: "invoices", Key: "ann", Body: []byte("oldest hit")})
		d.publish(1, settle.Message{To: "refunds", Key: "ann", Body: []byte("second hit")})
		d.publish(250, settle.Message{Body: []byte("common hit")})
		_, err := d.emails.Database().DB.Exec(t.Context(), "UPDATE jobs SET processed_at = 1")
		require.NoError(t, err)
		table := scannedTable{Queue: d.emails.Queue, lists: new(atomic.Int64)}
		found := d.standalone(settleui.Options{Tables: []sqlq.Browser{table}}).open("?view=search&text=hit")
		assert.Regexp(t, "jobs/emails completed Show all matches .* jobs/invoices completed Open the list .* oldest hit .*refunds", found.text())
		assert.Equal(t, 10, strings.Count(found.text(), "common hit"))
		assert.NotContains(t, found.text(), "Continue the search")
		assert.Zero(t, table.lists.Load())
		assert.Contains(t, found.follow("Open the list").text(), "oldest hit")

		table.step = true
		first := d.standalone(settleui.Options{Tables: []sqlq.Browser{table}}).open("?view=search&key=ann")
		assert.Regexp(t, "second hit .* The search stopped early", first.text())
		rest := first.follow("Continue the search").text()
		assert.Contains(t, rest, "oldest hit")
		assert.NotContains(t, rest, "second hit")
	})
}

// listedTable records the lists that are read.
type listedTable struct {
	*engine.Queue
	lists *sync.Map
}

func (l listedTable) WithQueue(name string) sqlq.Browser {
	return listedTable{l.Queue.WithQueue(name).(*engine.Queue), l.lists}
}

func (l listedTable) Jobs(ctx context.Context, q sqlq.JobQuery) (sqlq.JobPage, error) {
	l.lists.Store(l.Table().GroupValue+" "+string(q.State), true)
	return l.Queue.Jobs(ctx, q)
}

func TestSearch_SkipsEmptyLists(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{To: "idle", Body: []byte("completed hit")})
		_, err := d.emails.Database().DB.Exec(t.Context(), "UPDATE jobs SET processed_at = 1")
		require.NoError(t, err)
		d.publish(1, settle.Message{Body: []byte("ready hit")})
		d.publish(1, settle.Message{To: "emails.dead", Body: []byte("dead hit")})
		d.publish(1, settle.Message{To: "later", Delay: time.Hour, Body: []byte("scheduled hit")})
		d.publish(1200, settle.Message{To: "large"})
		d.publish(1, settle.Message{To: "large", Delay: time.Hour, Body: []byte("last hit")})
		table := listedTable{d.emails.Queue, new(sync.Map)}
		found := d.standalone(settleui.Options{Tables: []sqlq.Browser{table}}).open("?view=search&text=hit")
		for _, state := range []string{"completed", "ready", "dead", "scheduled", "last"} {
			assert.Contains(t, found.text(), state+" hit")
		}
		var lists []any
		for list := range table.lists.Range {
			lists = append(lists, list)
		}
		assert.ElementsMatch(t, []any{
			"emails ready", "emails running", "emails dead", "later scheduled", "later retrying", "later ready", "later running",
			"large ready", "large running", "large scheduled", "large retrying",
		}, lists)
	})
}

func TestSearch_FindsARetryThatWaitsInAFIFOQueue(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		table := sqlq.Standard("lines", "orders")
		table.FIFO = true
		orders := d.Queue(table)
		require.NoError(t, orders.CreateTable(t.Context()))
		require.NoError(t, orders.Publish(t.Context(), settle.Message{Key: "ann", Body: []byte("waiting hit")}, settle.Message{To: "refunds"}))
		c := sqltest.Open(t, orders, settle.Registration{})
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionRetry, Delay: time.Hour}))
		found := d.standalone(settleui.Options{Tables: []sqlq.Browser{orders}}).open("?view=search&text=hit")
		assert.Regexp(t, "lines/orders retrying .* waiting hit", found.text())
	})
}
