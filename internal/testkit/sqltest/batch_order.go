package sqltest

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file checks that the type of a table's ids affects neither publishing nor the order of claims.

// mixedBatch returns messages of one key whose ids descend. Long runs of plain messages alternate
// with runs of unique messages, and with messages that need statements of their own.
func mixedBatch(prefix string, n int) []settle.Message {
	msgs := numbered(n)
	for i := range msgs {
		m := &msgs[i]
		m.Key = "k"
		m.ID = fmt.Sprintf("%s-%04d", prefix, n-i)
		switch at := i % 100; {
		case at >= 70 && at < 75:
			m.Unique.Key = m.ID
		case at == 80:
			m.Unique = settle.Unique{Key: m.ID, For: time.Hour}
		case at == 81:
			m.Expires = time.Hour
		}
	}
	return msgs
}

// assertClaimOrder checks that claims would take the rows of a group in the order of their bodies.
func assertClaimOrder(t *testing.T, c Client, table sqlq.Table, n int) {
	t.Helper()
	rows, err := c.DB.DB.Query(t.Context(), fmt.Sprintf("SELECT payload FROM %s WHERE queue = '%s' ORDER BY retry_after, id", table.Name, table.GroupValue))
	require.NoError(t, err)
	defer rows.Close()
	var seen, misplaced int
	for ; rows.Next(); seen++ {
		var body []byte
		require.NoError(t, rows.Scan(&body))
		if string(body) != strconv.Itoa(seen) {
			misplaced++
		}
	}
	require.NoError(t, rows.Err())
	assert.Equal(t, n, seen, "rows in %s/%s", table.Name, table.GroupValue)
	assert.Zero(t, misplaced, "rows out of order in %s/%s", table.Name, table.GroupValue)
}

// batchKeepsOrder checks that ids which sort differently reorder neither the messages of a call nor
// consecutive calls.
func batchKeepsOrder(t *testing.T, open func() Client) {
	c := open()
	random := map[string]string{
		"postgres": "uuid DEFAULT gen_random_uuid()",
		"mysql":    "binary(16) DEFAULT (UNHEX(REVERSE(REPLACE(UUID(), '-', ''))))",
		"sqlite":   "BLOB DEFAULT (randomblob(16))",
	}[c.DB.Dialect.Name()]
	ways := enqueuers(t, c, watch(c.DB))
	ways["one transaction"] = func(q *engine.Queue, msgs ...settle.Message) ([]sqlq.Receipt, error) {
		return nil, inTx(t, c, func(tx engine.Execer) (err error) {
			for from := 0; from < len(msgs) && err == nil; from += 67 {
				err = q.PublishIn(t.Context(), tx, msgs[from:min(from+67, len(msgs))]...)
			}
			return err
		})
	}
	for name, idType := range map[string]string{"counted": "", "named": "varchar(40)", "random": random} {
		for way, enqueue := range ways {
			table := sqlq.Standard(name, way)
			table.IDType = idType
			table.FIFO = true
			q := Create(t, c.DB, table)
			msgs := mixedBatch(way, 205)
			for _, call := range [][]settle.Message{msgs[:200], msgs[200:201], msgs[201:]} {
				_, err := enqueue(q, call...)
				require.NoError(t, err, "%s ids, %s", name, way)
			}
			assertClaimOrder(t, c, table, len(msgs))
		}
	}
}

// outboxKeepsOrder checks that records are sent in the order given, whatever their Message.ID.
func outboxKeepsOrder(t *testing.T, open func() Client) {
	c := open()
	box := createOutbox(t, c)
	msgs := mixedBatch("m", 130)
	for i := range msgs {
		msgs[i].To = "orders"
	}
	require.NoError(t, box.Publisher().Publish(t.Context(), msgs[:40]...))
	require.NoError(t, box.Publisher().Publish(t.Context(), msgs[40:73]...))
	require.NoError(t, inTx(t, c, func(tx engine.Execer) error {
		require.NoError(t, box.Record(t.Context(), tx, msgs[73:85]...))
		return box.Record(t.Context(), tx, msgs[85:]...)
	}))
	sent := relay(t, box)
	for _, want := range msgs {
		require.Equal(t, want.ID, await(t, sent).ID)
	}
}

// generatesIDs checks UUID and binary ids without a default.
func generatesIDs(t *testing.T, open func() Client) {
	c := open()
	types := []string{"uuid", "binary(16)"}
	switch c.DB.Dialect.Name() {
	case "postgres":
		types[1] = "bytea"
	case "mysql":
		if !strings.Contains(One[string](t, c.DB, "SELECT VERSION()"), "MariaDB") {
			types = types[1:] // MySQL has no UUID type
		}
	}
	ways := enqueuers(t, c, watch(c.DB))
	for i, idType := range types {
		name := fmt.Sprint("jobs", i)
		for way, enqueue := range ways {
			table := sqlq.Standard(name, way)
			table.IDType = idType
			q := Create(t, c.DB, table)
			msgs := numbered(6)
			msgs[1].ID = "not a UUID"
			msgs[3].Unique = settle.Unique{Key: "a"}
			msgs[4].Unique = settle.Unique{Key: "b", For: time.Hour}
			msgs[5].Unique = settle.Unique{Key: "c", Scope: settle.UniqueWhileWaiting}
			got, err := enqueue(q, msgs...)
			require.NoError(t, err, "%s, %s", idType, way)
			assertReceipts(t, q, got, msgs, 0, 1, 2, 3, 4, 5)
			assertClaimOrder(t, c, table, len(msgs))
		}

		// A cancellation request is a row with an id too.
		table := sqlq.Standard(name, "running")
		table.IDType = idType
		if !c.DB.OneWriter {
			table.Form = sqlq.RowLock{}
		}
		q := Create(t, c.DB, table)
		got, err := q.Enqueue(t.Context(), settle.Message{ID: "mine"})
		require.NoError(t, err, idType)
		running := make(channel, 1)
		rt := &settle.Runtime{Logger: Quiet}
		rt.Handle(engine.NewQueue(open().DB, table), func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			running <- settle.Message{ID: d.ID}
			<-ctx.Done()
			return settle.Retry(context.Cause(ctx))
		}, settle.Options{})
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan error, 1)
		go func() { stopped <- rt.Run(ctx) }()
		assert.Equal(t, "mine", await(t, running).ID)
		assert.NoError(t, q.Cancel(t.Context(), got[0].ID), idType)
		stop()
		require.NoError(t, <-stopped)
	}
}
