package settleui_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// watchedTable counts the scans of its searches.
type watchedTable struct {
	*engine.Queue
	scans *atomic.Int64
}

func (w watchedTable) WithQueue(name string) sqlq.Browser {
	return watchedTable{w.Queue.WithQueue(name).(*engine.Queue), w.scans}
}

func (w watchedTable) QueuesWithJob(ctx context.Context, id string) ([]sqlq.TableQueue, error) {
	w.scans.Add(1)
	return w.Queue.QueuesWithJob(ctx, id)
}

func (w watchedTable) Jobs(ctx context.Context, q sqlq.JobQuery) (sqlq.JobPage, error) {
	page, err := w.Queue.Jobs(ctx, q)
	w.scans.Add(int64(page.Scanned))
	return page, err
}

func TestSearch_ShowsARowIDWithoutScanning(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{To: "invoices", Body: []byte("the row")})
		d.publish(1, settle.Message{To: "invoices.dead", Body: []byte("the dead letter")})
		d.publish(1, settle.Message{ID: "1", Type: "other", Body: []byte("the twin")})
		table := watchedTable{d.emails.Queue, new(atomic.Int64)}
		v := d.standalone(settleui.Options{Tables: []sqlq.Browser{table}})
		assert.Regexp(t, "the twin .* the row", v.open("?view=search&id=1").text(), "a small table is searched as a whole")

		d.publish(6000, settle.Message{})
		table.scans.Store(0)
		found := v.open("?view=search&id=1")
		assert.Contains(t, found.text(), "the row")
		assert.NotContains(t, found.text(), "the twin")
		assert.Contains(t, v.open("?view=search&id=1&queue=jobs/invoices").text(), "the row")
		assert.Contains(t, v.open("?view=search&id=2").text(), "the dead letter")
		assert.Zero(t, table.scans.Load())

		assert.Regexp(t, "the twin .* the row", found.follow("Search message IDs too").text())
		for _, filter := range []string{"type=other", "queue=jobs/emails"} {
			text := v.open("?view=search&id=1&" + filter).text()
			assert.Contains(t, text, "the twin", filter)
			assert.NotContains(t, text, "the row", filter)
		}
	})
}

// stoppingTable stops the first page of each search that has matches after one of them.
type stoppingTable struct{ sqlq.Browser }

func (s stoppingTable) WithQueue(name string) sqlq.Browser {
	return stoppingTable{s.Browser.WithQueue(name)}
}

func (s stoppingTable) Jobs(ctx context.Context, q sqlq.JobQuery) (sqlq.JobPage, error) {
	if q.After == "" {
		q.Limit = 1
	}
	page, err := s.Browser.Jobs(ctx, q)
	if q.After == "" && page.Next != "" {
		page.Stopped = true
		page.Scanned = 4711
		page.MissingIndex = "CREATE INDEX <name>"
	}
	return page, err
}

func TestSearch_ThatStoppedSaysHowFarAndContinues(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		for _, to := range []string{"emails", "emails.dead"} {
			for _, body := range []string{"older", "newer"} {
				d.publish(1, settle.Message{To: to, Key: "ann", Body: []byte(body)})
			}
		}
		v := d.standalone(settleui.Options{Tables: []sqlq.Browser{stoppingTable{d.emails}}})
		const index = "without a scan: CREATE INDEX <name>"
		for _, address := range []string{"?view=search&key=ann&state=ready", d.at("state", "ready", "key", "ann")} {
			text := v.open(address).text()
			assert.Contains(t, text, "The search stopped early, after 4,711 rows")
			assert.Equal(t, 1, strings.Count(text, index), address)
		}
		whole := v.open("?view=search&key=ann")
		assert.Equal(t, 1, strings.Count(whole.text(), index))
		assert.Regexp(t, "ready .* newer .* dead .* older", whole.follow("Continue the search").text())
		for state, bodies := range map[string][2]string{"ready": {"older", "newer"}, "dead": {"newer", "older"}} {
			first := v.open("?view=search&key=ann&state=" + state)
			assert.Contains(t, first.text(), bodies[0], state)
			rest := first.follow("Continue the search").text()
			assert.Contains(t, rest, bodies[1], state)
			assert.NotContains(t, rest, bodies[0], state)
			assert.NotContains(t, rest, index, state)
		}
	})
}
