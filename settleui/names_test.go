package settleui_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

// replicaOf returns the UI of a runtime that has registered the queues in this order.
func replicaOf(t *testing.T, queues ...*engine.Queue) *visitor {
	rt := new(settle.Runtime)
	for _, q := range queues {
		rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
	}
	return &visitor{t: t, page: settleui.New(rt, settleui.Options{Logger: new(logBuffer).logger()})}
}

// checkLinksIdentifyQueue takes two queues with the same Name. It follows the link to a on one
// replica, and cancels the job on a replica that registered the queues in reverse order. Only the
// job in a may be cancelled. A link with only the Name opens neither.
func checkLinksIdentifyQueue(t *testing.T, a, b *engine.Queue) {
	for _, q := range []*engine.Queue{a, b} {
		require.NoError(t, q.CreateTable(t.Context()))
		require.NoError(t, q.Publish(t.Context(), settle.Message{}))
	}
	list := replicaOf(t, a, b).open("?").follow(a.Place().ControlName())
	replicaOf(t, b, a).post(list.address, "ask", "cancel", "pick", "1").confirm()
	for want, q := range []*engine.Queue{a, b} {
		n, err := q.Len(t.Context())
		require.NoError(t, err)
		assert.Equal(t, want, n)
	}

	assert.Equal(t, http.StatusNotFound, replicaOf(t, a, b).open("?"+form("source", b.Name()).Encode()).code)
}

func TestAddress_IdentifiesTheSchema(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		var queues []*engine.Queue
		var boxes []*outbox.Box
		for range 2 {
			table := sqlq.Standard("jobs", "emails")
			box := outbox.Standard("outbox")
			table.Schema = "ui_" + strings.ToLower(rand.Text())
			box.Schema = table.Schema
			_, err := db.Database().DB.Exec(t.Context(), "CREATE SCHEMA "+table.Schema)
			require.NoError(t, err)
			t.Cleanup(func() {
				_, err := db.Database().DB.Exec(context.Background(), "DROP SCHEMA "+table.Schema+" CASCADE")
				assert.NoError(t, err)
			})
			queues = append(queues, engine.NewQueue(db.Database(), table))
			boxes = append(boxes, outbox.New(db, box, outbox.Options{}))
		}
		checkLinksIdentifyQueue(t, queues[0], queues[1])

		ctl := control.New(db, control.Options{})
		require.NoError(t, ctl.CreateTable(t.Context()))
		v := &visitor{t: t, page: settleui.NewStandalone(settleui.Options{Outboxes: boxes, Tables: []sqlq.Browser{queues[1]}, Control: ctl})}
		assert.Equal(t, http.StatusNotFound, v.open("?"+form("source", boxes[0].Name()).Encode()).code)

		unqualified := db.Queue(sqlq.Standard("jobs", "emails"))
		require.NoError(t, unqualified.CreateTable(t.Context()))
		rt := &settle.Runtime{Control: ctl, Logger: new(logBuffer).logger()}
		rt.Handle(unqualified, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
		run(t, rt)
		require.Eventually(t, func() bool { return rt.Ready() == nil }, timeout, tick)
		key := fmt.Sprintf("%s, schema %q", queues[1].Name(), queues[1].Table().Schema)
		assert.Contains(t, v.post("?"+form("source", key).Encode(), "do", "pause").text(), `if its consumers use "jobs/emails"`)
		assert.Contains(t, v.open("?view=limits&queue=emails").text(), "The closest known name is jobs/emails")
	})
}

func TestAddress_IdentifiesTheControlName(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		var queues []*engine.Queue
		for _, name := range []string{"a", "b"} {
			d := newDatabase(t)
			table := d.emails.Table()
			table.ControlName = name
			queues = append(queues, engine.NewQueue(d.Database(), table))
		}
		checkLinksIdentifyQueue(t, queues[0], queues[1])
	})
}
