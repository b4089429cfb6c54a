package settleui_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
)

func TestRedrive_ChangesTheConfirmedDeadLettersOnceOnAnyReplica(t *testing.T) {
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		declined := d.enqueue(3, settle.Message{Key: "declined", Body: []byte("{}")})
		kept := d.enqueue(1, settle.Message{Key: "timeout"})
		d.deadLetter()
		v := d.replica(d.control)
		asked := v.post(d.list(sqlq.JobDead, "key", "declined"), "ask", "send back", "all", "on")
		assert.Contains(t, asked.text(), "Redrive 3 dead letters")
		kept = append(kept, d.enqueue(1, settle.Message{Key: "declined"})...)
		d.deadLetter()

		assert.Contains(t, asked.on(d.replica(d.control)).confirm(), "3 dead letters redriven")
		assert.ElementsMatch(t, declined, d.in(sqlq.JobReady))
		assert.ElementsMatch(t, kept, d.in(sqlq.JobDead))
		job, err := d.orders.Job(t.Context(), declined[0], "")
		require.NoError(t, err)
		assert.Zero(t, job.Attempts)
		assert.Equal(t, "{}", string(job.Message.Body))

		d.deadLetter()
		assert.Equal(t, http.StatusConflict, asked.submit().code)
		assert.Contains(t, v.open(d.pageOf("letter", kept[0])).confirm(), "1 dead letter redriven")
		assert.Equal(t, kept[:1], d.in(sqlq.JobReady))
	})
}

func TestEdit_SaysAlreadyDoneToARepeat(t *testing.T) {
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		ids := d.enqueue(2, settle.Message{Key: "invalid", Body: []byte(`{"n":1}`)})
		d.deadLetter()
		for i, replicas := range [][]*visitor{slices.Repeat([]*visitor{d.replica(nil)}, 3), {d.replica(d.control), d.replica(d.control), d.replica(d.control)}} {
			editor := replicas[0].open(d.pageOf("letter", ids[i])).follow("Edit and redrive")
			assert.Equal(t, http.StatusBadRequest, editor.submit("body", "{").code, "a rejected text does not use up the form")
			pages := make([]string, len(replicas))
			var clicks sync.WaitGroup
			for n, v := range replicas {
				clicks.Go(func() { pages[n] = editor.on(v).submit("body", `{"n":2}`).text() })
			}
			clicks.Wait()
			assert.Len(t, slices.DeleteFunc(pages, func(text string) bool { return strings.Contains(text, "Already done") }), 1)
			assert.Contains(t, editor.submit("body", `{"n":2}`).text(), "Already done")
			job, err := d.orders.Job(t.Context(), ids[i], "")
			require.NoError(t, err)
			assert.Equal(t, `{"n":2}`, string(job.Message.Body))
		}
	})
}

// laggingSource is a source that keeps a second set of dead letters, as a replica sees them on Kafka
// before the removal of another replica has reached it. Both redrive into the same queue.
type laggingSource struct {
	*settlemem.Queue
	own string
}

func (s laggingSource) DeadLetters(string) deadletter.Queue { return s.Queue.DeadLetters(s.own) }

func TestEdit_TakesEffectOnceIfTwoReplicasBothSeeTheDeadLetter(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		var broker settlemem.Broker
		var isFull atomic.Bool
		broker.FailPublish = func(string, settle.Message) error {
			if isFull.Load() {
				return errors.New("the queue is full")
			}
			return nil
		}
		o := actionOptions()
		o.Control = newControl(d)
		var replicas []*visitor
		for _, own := range []string{"first", "second"} {
			require.NoError(t, broker.Queue(own).Publish(t.Context(), settle.Message{Body: []byte("old"), Headers: settle.Headers{settle.HeaderDeadSource: orders}}))
			replicas = append(replicas, &visitor{t: t, page: idle(t, laggingSource{broker.Queue("orders"), own}, "orders.dead", o).page})
		}
		editor := replicas[0].open(dead("letter", "1")).follow("Edit and redrive")
		isFull.Store(true)
		assert.Regexp(t, "the queue is full.* new", editor.submit("body", "new").text())
		isFull.Store(false)

		assert.Contains(t, editor.submit("body", "new").text(), "1 dead letter redriven", "a failed edit can be repeated")
		assert.Contains(t, editor.on(replicas[1]).submit("body", "new").text(), "Already done")
		assert.Regexp(t, "Already done .* 1 dead letter redriven", editor.submit("body", "new").text())
		assert.Equal(t, 1, broker.Queue("orders").Len())
	})
}

// slowCountSource is a source on which a walk of all dead letters stalls after some of them.
type slowCountSource struct {
	*settlemem.Queue
	after int
}

func (s slowCountSource) DeadLetters(name string) deadletter.Queue {
	return slowCountLetters{s.Queue.DeadLetters(name), s.after}
}

type slowCountLetters struct {
	deadletter.Queue
	after int
}

func (q slowCountLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	if query.Limit > 0 {
		return q.Queue.Walk(ctx, query, visit)
	}
	query.Limit = q.after
	if err := q.Queue.Walk(ctx, query, visit); err != nil {
		return err
	}
	<-ctx.Done()
	return ctx.Err()
}

func TestDeadLettersByCause_ShowEveryCauseOrSayThatTheyArePartial(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		var broker settlemem.Broker
		add := func(n int, cause string) {
			m := settle.Message{Headers: settle.Headers{settle.HeaderDeadCause: cause, settle.HeaderDeadSource: orders}}
			require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), slices.Repeat([]settle.Message{m}, n)...))
		}
		open := func(source settle.Source) view {
			return (&visitor{t: t, page: idle(t, source, "orders.dead", actionOptions()).page}).open(dead())
		}
		add(900, "card declined")
		add(2, "disk full")
		add(500, "timeout")

		page := open(broker.Queue("orders"))
		assert.Regexp(t, "500 timeout .* 900 card declined Redrive 900… .* 2 disk full", page.text())
		assert.NotContains(t, page.text(), "partial")
		assert.Regexp(t, "900 card declined .* 500 timeout", page.follow("Older").text())

		page = open(slowCountSource{broker.Queue("orders"), 600})
		assert.Regexp(t, `list is partial.* 500\+ timeout .* 600\+ card declined`, page.text())

		for i := range 120 {
			add(1, fmt.Sprintf("rare %c%c", 'g'+i/12, 'g'+i%12))
		}
		add(500, "timeout")
		page = open(broker.Queue("orders"))
		assert.Contains(t, page.text(), "900 card declined")
		assert.Contains(t, page.text(), "list is partial: it omits 22 rarer causes")
	})
}
