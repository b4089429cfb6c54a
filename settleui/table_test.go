package settleui_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// inTable returns an address in the list of all queues, given pairs of parameters and values.
func inTable(more ...string) string {
	return "?" + form(append(more, "source", "table jobs")...).Encode()
}

// publishToTenants publishes m to the queues tenant-000 and so on. m.To is appended to their names.
func (d *database) publishToTenants(n int, m settle.Message) {
	d.t.Helper()
	all := make([]settle.Message, n)
	for i := range all {
		all[i] = m
		all[i].To = fmt.Sprintf("tenant-%03d%s", i, m.To)
	}
	require.NoError(d.t, d.emails.Publish(d.t.Context(), all...))
}

func TestAllJobs_ListsTotalsAndFiltersByTime(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publishToTenants(60, settle.Message{Type: "old"})
		time.Sleep(3 * time.Hour)
		d.publishToTenants(2, settle.Message{Type: "new"})
		d.publishToTenants(3, settle.Message{Delay: 5 * time.Hour})
		d.publishToTenants(1, settle.Message{To: ".dead", Body: []byte("poison")})
		v := d.standalone(settleui.Options{})

		page := v.open("").follow("All jobs")
		assert.Contains(t, page.text(), "Ready 62 Scheduled 3 Retrying 0 Running 0 Completed 0 Dead 1")
		assert.Contains(t, page.text(), "62 tenant-001 new")
		assert.Len(t, page.ids(), 50)
		assert.Len(t, page.follow("Next page").ids(), 12)
		assert.Contains(t, page.follow("62").text(), "jobs/tenant-001: ready jobs")
		assert.Equal(t, []string{"2", "62"}, page.follow("tenant-001").ids())
		assert.Equal(t, []string{"62", "61"}, page.follow("new").ids())
		assert.Contains(t, page.follow("Dead").follow("66").text(), "jobs/tenant-000: dead letters")

		recent := page.follow("Last hour")
		assert.Equal(t, []string{"62", "61"}, recent.ids())
		assert.Contains(t, recent.text(), "Ready 2 ")
		assert.Empty(t, page.follow("Scheduled").follow("Next hour").ids())
		assert.Len(t, page.follow("Scheduled").follow("Next day").ids(), 3)

		for address, want := range map[string]string{
			inTable("state", "ready", "since", "yesterday"):                                     "enter a time in UTC",
			inTable("state", "ready", "since", "2000-01-02T00:00", "until", "2000-01-01T00:00"): "must be before",
			inTable("state", "ready", "after", "x"):                                             "start at the first page",
			inTable("state", "ready", "id", "1"):                                                "use Search",
			inTable():                                                                           "unknown state",
			d.at("state", "ready", "since", "2000-01-01T00:00", "ask", "cancel"):                "only the list of all queues",
		} {
			rejected := v.open(address)
			assert.Equal(t, http.StatusBadRequest, rejected.code, address)
			assert.Contains(t, rejected.text(), want)
		}
		assert.Equal(t, http.StatusBadRequest, v.post(inTable("state", "ready"), "do", "pause").code)
	})
}

// countingDB counts the statements that run on a pool.
type countingDB struct {
	engine.DB
	statements atomic.Int64
}

func (db *countingDB) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	db.statements.Add(1)
	return db.DB.Query(ctx, sql, args...)
}

func (db *countingDB) Batch(ctx context.Context, steps []engine.Step) error {
	db.statements.Add(int64(len(steps)))
	return db.DB.Batch(ctx, steps)
}

func TestAllJobs_NeedsNoMoreStatementsForMoreQueues(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		v := d.standalone(settleui.Options{Control: newControl(d)})
		counter := &countingDB{DB: d.Database().DB}
		d.Database().DB = counter
		measure := func(queues int) (statements []int64) {
			d.publishToTenants(queues, settle.Message{Unique: settle.Unique{Key: fmt.Sprint(queues), For: time.Hour}})
			d.publishToTenants(queues, settle.Message{To: ".dead"})
			v.open(inTable("state", "ready")) // it reads the table's columns
			for _, address := range []string{inTable("state", "ready"), inTable("state", "dead"), inTable("state", "ready", "ask", "cancel", "pick", "1")} {
				before := counter.statements.Load()
				require.Equal(t, http.StatusOK, v.open(address).code)
				statements = append(statements, counter.statements.Load()-before)
			}
			return statements
		}
		few := measure(2)
		assert.NotContains(t, few, int64(0))
		assert.Equal(t, few, measure(300))
	})
}

func TestAllJobs_ChangesOnlyTheConfirmedJobs(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		v := d.standalone(d.withTenants(4))
		scheduled := inTable("state", "scheduled")
		d.publishToTenants(4, settle.Message{Delay: time.Hour})

		asked := v.post(scheduled, "ask", "run", "pick", "1", "pick", "2", "pick", "3")
		assert.Contains(t, asked.text(), "Run 3 scheduled jobs in 3 queues now?")
		require.NoError(t, d.emails.WithQueue("tenant-002").Cancel(t.Context(), "3"))
		text := asked.confirm()
		assert.Contains(t, text, "2 jobs set to run now")
		assert.Contains(t, text, "1 job could not be set to run now")
		assert.Contains(t, text, "Ready 2 Scheduled 1")
		assert.Contains(t, d.log.String(), `place="table jobs" asked=run`)

		assert.Contains(t, v.post(inTable("state", "completed"), "ask", "again", "all", "on").confirm(), "1 job enqueued again")
		assert.Contains(t, v.open(inTable("state", "ready")).text(), "5 tenant-002")
		assert.Contains(t, v.post(inTable("state", "ready"), "ask", "priority", "all", "on").confirm("priority", "7"), "3 jobs reprioritized")

		d.publish(1000, settle.Message{Delay: time.Hour})
		asked = v.post(scheduled, "ask", "cancel", "all", "on")
		assert.Contains(t, asked.text(), "Cancel 1,001 scheduled jobs in 2 queues?")
		require.NoError(t, d.emails.WithQueue("tenant-000").Reschedule(t.Context(), "1", time.Hour))
		d.publishToTenants(2, settle.Message{Delay: time.Hour})
		text = asked.confirm()
		assert.Contains(t, text, "1,001 jobs cancelled")
		assert.Contains(t, text, "Scheduled 3 ")

		reader := d.standalone(settleui.Options{ReadOnly: true})
		assert.Empty(t, reader.open(scheduled).ids())
		assert.Equal(t, http.StatusForbidden, reader.post(scheduled, "do", "cancel", "pick", "2").code)
	})
}

func TestAllJobs_RedrivesEachDeadLetterToItsOwnQueue(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		rt := &settle.Runtime{Logger: d.log.logger()}
		for name, deadLetter := range map[string]string{"a": "a.dead", "b": "failed", "c": "shared", "d": "shared"} {
			rt.Handle(d.emails.WithQueue(name).(settle.Source), func(context.Context, *settle.Delivery) settle.Outcome {
				return settle.DeadLetter(fmt.Errorf("failed in %s", name))
			}, settle.Options{MaxAttempts: 3, DeadLetter: deadLetter})
			d.publish(1, settle.Message{To: name})
		}
		v := &visitor{t: t, page: settleui.New(rt, settleui.Options{Tables: []sqlq.Browser{d.emails}})}
		run(t, rt)
		dead := inTable("state", "dead")
		time.Sleep(5 * time.Second)
		require.Contains(t, v.open(dead).text(), "Dead 4", d.log.String())

		stale := v.post(dead, "ask", "delete", "all", "on")
		time.Sleep(time.Second)
		text := v.post(dead, "ask", "send back", "all", "on").confirm()
		assert.Contains(t, text, "4 dead letters redriven")
		time.Sleep(5 * time.Second)
		require.Contains(t, v.open(dead).text(), "Dead 4", d.log.String())
		for _, name := range []string{"b", "c", "d"} {
			assert.Equal(t, 1, strings.Count(v.open(dead).text(), "failed in "+name))
		}

		text = stale.confirm()
		assert.Contains(t, text, "0 dead letters deleted", "they have failed again since the confirmation")
		assert.Contains(t, text, "failed in a")
	})
}

func TestOverview_SortsFiltersAndPagesQueues(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{To: "tenant-017"})
		time.Sleep(time.Minute)
		d.publishToTenants(25, settle.Message{})
		d.publish(3, settle.Message{To: "tenant-021"})
		d.publish(1, settle.Message{To: "tenant-024.dead"})
		v := d.standalone(settleui.Options{Control: newControl(d)})
		const first = `All processes jobs/tenant-`

		page := v.open("")
		assert.Contains(t, page.text(), "Queues 1 to 10 of 25")
		assert.Contains(t, page.text(), "19 more problems")
		assert.Contains(t, page.html, `href="?after=10#filter" rel="next"`)
		assert.Contains(t, v.open("?after=10").text(), first+"010 sqlite 1 ready")
		assert.Contains(t, v.open("?after=1000").text(), "Queues 21 to 25 of 25")
		for order, name := range map[string]string{"name": "000", "ready": "021", "dead": "024", "oldest": "017"} {
			assert.Contains(t, v.open("?sort="+order).text(), first+name, order)
		}
		filtered := v.open("?name=NANT-02&sort=ready")
		assert.NotContains(t, filtered.text(), "Next page")
		paused := filtered.submit()
		assert.Regexp(t, first+`021 .* paused Resume jobs/tenant-020`, paused.text(), "a pause keeps the filter")
		assert.Contains(t, v.open("?name=none").text(), "No queue has this name")
		assert.Equal(t, http.StatusBadRequest, v.open("?sort=size").code)
		assert.Equal(t, http.StatusBadRequest, v.open("?after=-1").code)
	})
}

func TestOverview_LinksToTheCardsOfManySubscriptions(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		rt := &settle.Runtime{Logger: d.log.logger()}
		for i := range 12 {
			source := d.emails.WithQueue(fmt.Sprint("tenant-", i)).(settle.Source)
			rt.Handle(source, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
		}
		v := &visitor{t: t, page: settleui.New(rt, settleui.Options{})}
		run(t, rt)
		v.await("?queue=jobs/tenant-1", "open for")

		page := v.open("")
		assert.NotContains(t, page.text(), "Subscriptions in this process")
		assert.Contains(t, page.html, `href="?queue=jobs%2Ftenant-1#registration-2"`)
		paused := v.open("?queue=jobs/tenant-1").submit()
		assert.Regexp(t, `Subscriptions in this process .* jobs/tenant-1 sqlite paused`, paused.text())
		assert.NotContains(t, paused.text(), "tenant-10")
	})
}

// gatheringTable answers Depth only once all of its queues have asked, and counts the queues that it opens.
type gatheringTable struct {
	*engine.Queue
	missing, opened *atomic.Int64
	all             chan struct{}
	db              *engine.Database
}

func (g gatheringTable) Database() *engine.Database { return g.db }

func (g gatheringTable) WithQueue(name string) sqlq.Browser {
	g.opened.Add(1)
	g.Queue = g.Queue.WithQueue(name).(*engine.Queue)
	return g
}

func (g gatheringTable) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	if g.missing.Add(-1) == 0 {
		close(g.all)
	}
	select {
	case <-g.all:
		return g.Queue.Depth(ctx, deadLetter)
	case <-ctx.Done():
		return settle.Depth{}, errors.New("asked alone")
	}
}

func TestOverview_AsksForTheDepthsOfATableTogether(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		const queues = 40
		for i := range queues {
			d.publish(1, settle.Message{To: fmt.Sprint("tenant-", i)})
		}
		overview := func(db *engine.Database) string {
			table := gatheringTable{d.emails.Queue, new(atomic.Int64), new(atomic.Int64), make(chan struct{}), db}
			table.missing.Store(queues)
			text := d.standalone(settleui.Options{Tables: []sqlq.Browser{table}}).open("").text()
			assert.Contains(t, text, "tenant-0")
			assert.Less(t, table.opened.Load(), int64(5*queues))
			return text
		}
		assert.NotContains(t, overview(new(engine.Database)), "asked alone", "a server")
		assert.Contains(t, overview(d.emails.Database()), "asked alone", "SQLite would open a connection for each queue")
	})
}
