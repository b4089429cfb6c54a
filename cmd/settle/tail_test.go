package main

import (
	"context"
	"encoding/json"
	"io"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

func TestTail_FollowPrintsEachMessageOnceInOrder(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	publish := func(bodies ...string) {
		for _, body := range bodies {
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte(body)}))
		}
	}
	publish("a", "b", "c")
	ctx, stop := context.WithTimeout(t.Context(), deadline)
	defer stop()
	in, out := io.Pipe()
	ended := make(chan int, 1)
	go func() {
		s := &shell{out: out, errs: io.Discard}
		ended <- s.run(ctx, []string{"settle", "tail", "-f", "-n", "2", "-json", "orders"})
		out.Close()
	}()
	lines := json.NewDecoder(in)
	next := func() string {
		var l letter
		require.NoError(t, lines.Decode(&l))
		return *l.Body
	}
	assert.Equal(t, "b", next())
	assert.Equal(t, "c", next())
	publish("d")
	assert.Equal(t, "d", next())
	publish("e", "f")
	assert.Equal(t, "e", next())
	assert.Equal(t, "f", next())
	stop()
	assert.Zero(t, <-ended)
	assert.Equal(t, io.EOF, lines.Decode(new(letter)))
}
