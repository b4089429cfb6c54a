package settleui_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// stoppingQueue is a table whose scans stop before they find anything, as they may behind a large backlog.
type stoppingQueue struct{ *sqlite.Queue }

func (q stoppingQueue) WithQueue(string) sqlq.Browser { return q }

func (q stoppingQueue) Jobs(ctx context.Context, query sqlq.JobQuery) (sqlq.JobPage, error) {
	page, err := q.Queue.Jobs(ctx, query)
	return sqlq.JobPage{Next: "more", Stopped: true, AsOf: page.AsOf}, err
}

func (q stoppingQueue) TableJobs() action.Reader { return stoppingReader{q.Queue.TableJobs()} }

type stoppingReader struct{ action.Reader }

func (r stoppingReader) Page(ctx context.Context, f action.Filter, after string, limit, preview int) (action.Page, error) {
	page, err := r.Reader.Page(ctx, f, after, limit, preview)
	if len(f.IDs) > 0 {
		return page, err
	}
	return action.Page{Next: "1", Stopped: true, AsOf: page.AsOf}, err
}

func TestConfirmation_NamesAFewJobsByIDAfterAStoppedScan(t *testing.T) {
	for _, scope := range []string{"one queue", "all queues"} {
		t.Run(scope, func(t *testing.T) {
			inBubble(t, func(t *testing.T, d *database) {
				d.publish(2, settle.Message{})
				d.publish(2, settle.Message{Delay: time.Minute})
				v := d.standalone(settleui.Options{Tables: []sqlq.Browser{stoppingQueue{d.emails}}})
				list := inTable("state", "ready")
				if scope == "one queue" {
					list = d.at("state", "ready")
				}
				asked := v.post(list, "ask", "cancel", "all", "on")
				assert.Contains(t, asked.text(), "Cancel 2 ready jobs")

				require.NoError(t, d.emails.Cancel(t.Context(), "1"))
				require.NoError(t, d.emails.Cancel(t.Context(), "2"))
				time.Sleep(time.Minute) // two others take their places
				assert.Contains(t, asked.confirm(), "0 jobs cancelled")
				assert.Equal(t, 2, d.count(sqlq.JobReady))
			})
		})
	}
}
