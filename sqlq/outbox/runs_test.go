package outbox_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// The relay needs this from every dialect: with Table.Runs, a claim takes the first rows of a key
// in order, or no row of that key.
func TestRuns_ClaimTakesPrefixOfKey(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		table := sqlq.Standard("jobs", "main")
		table.FIFO = true
		table.Runs = true
		table.Form = sqlq.Lease{For: time.Minute}
		q := sqltest.Create(t, s.open(t).Database(), table)
		for i := range 4 {
			for _, key := range []string{"a", "b", ""} {
				require.NoError(t, q.Publish(context.Background(), settle.Message{Key: key, Body: fmt.Append(nil, key, i)}))
			}
		}
		mine := sqltest.Open(t, q, settle.Registration{})
		theirs := sqltest.Open(t, q, settle.Registration{})
		receive := func(c settle.Consumer, n int) []*settle.Delivery {
			buf := make([]*settle.Delivery, n)
			ctx, cancel := context.WithTimeout(context.Background(), sqltest.Deadline)
			defer cancel()
			got, err := c.Receive(ctx, buf)
			require.NoError(t, err)
			return buf[:got]
		}
		first := receive(mine, 5)
		require.Equal(t, []string{"a0", "b0", "0", "a1", "b1"}, sqltest.Bodies(first))
		rest := receive(theirs, 10)
		assert.Equal(t, []string{"1", "2", "3"}, sqltest.Bodies(rest), "both keys have rows in flight, so only rows without a key are claimed")
		sqltest.RequireNoDelivery(t, theirs, "all waiting rows are behind rows in flight")

		require.NoError(t, sqltest.Settle(mine, first[0], sqltest.Ack))
		require.NoError(t, sqltest.Settle(mine, first[4], sqltest.Ack))
		sqltest.RequireNoDelivery(t, theirs, "each key still has a row in flight")
		require.NoError(t, sqltest.Settle(mine, first[3], sqltest.Retry))
		require.NoError(t, sqltest.Settle(mine, first[1], sqltest.Release))
		byKey := make(map[string][]string)
		for n := 0; n < 6; { // the rows may take several claims
			got := receive(theirs, 10)
			for _, d := range got {
				byKey[d.Key] = append(byKey[d.Key], string(d.Body))
			}
			for _, err := range sqltest.SettleAll(theirs, sqltest.Ack, got...) {
				require.NoError(t, err)
			}
			n += len(got)
		}
		assert.Equal(t, map[string][]string{"a": {"a1", "a2", "a3"}, "b": {"b0", "b2", "b3"}}, byKey, "retried and released rows come first again")
	})
}

// The waiting rows of the key outnumber those that a claim scans first.
func TestRuns_ClaimFindsKeylessRowBehindABusyKey(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		table := sqlq.Standard("jobs", "main")
		table.FIFO = true
		table.Runs = true
		table.Form = sqlq.Lease{For: time.Hour}
		q := sqltest.Create(t, s.open(t).Database(), table)
		require.NoError(t, q.Publish(t.Context(), slices.Repeat([]settle.Message{{Key: "a", Body: []byte("busy")}}, 100)...))
		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("keyless")}))
		require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "b", Body: []byte("other")}))
		c := sqltest.Open(t, q, settle.Registration{})
		ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
		defer cancel()
		got := make([]*settle.Delivery, 3)
		for i := range got {
			_, err := c.Receive(ctx, got[i:i+1])
			require.NoError(t, err)
		}
		assert.ElementsMatch(t, []string{"busy", "keyless", "other"}, sqltest.Bodies(got))
	})
}
