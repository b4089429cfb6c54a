package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
)

// Line 3 fails permanently, so it is reported and skipped. Line 402 fails temporarily, which stops
// the run with a -skip value. Resuming with that value publishes the remaining lines.
func TestPublish_ReportsLineToResumeFrom(t *testing.T) {
	broker := &settlemem.Broker{}
	unavailable := true
	broker.FailPublish = func(_ string, m settle.Message) error {
		switch string(m.Body) {
		case "3":
			return settle.Permanent(errors.New("too large"))
		case "402":
			if unavailable {
				return errors.New("away")
			}
		}
		return nil
	}
	var lines strings.Builder
	for i := range 500 {
		fmt.Fprintln(&lines, i+1)
	}
	publish := func(skip int) (*publishRun, error) {
		p := &publishRun{to: broker.Queue("orders"), step: func() {}, in: &input{skip: skip}}
		return p, p.read(context.Background(), strings.NewReader(lines.String()))
	}
	p, err := publish(0)
	assert.ErrorContains(t, err, "line 402: away")
	assert.ErrorContains(t, err, "-skip 401")
	assert.Equal(t, []refusedLine{{3, "too large"}}, p.refused)

	unavailable = false
	_, err = publish(401)
	assert.NoError(t, err)
	arrived := make(map[string]bool)
	for _, m := range broker.Queue("orders").Messages() {
		arrived[string(m.Body)] = true
	}
	assert.Len(t, arrived, 499)
}

func TestPublish_AppliesHeaderAndKeyFlags(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	a := call(t, "one\n\r\ntwo", "publish", "orders", "-header", "tenant=eu,us", "-header", "from=a=b", "-key", "k")
	require.Zero(t, a.code, a.errs)
	sent := decodeAll[letter](t, mustCall(t, "tail", "-json", "orders"))
	require.Len(t, sent, 2)
	for i, body := range []string{"one", "two"} {
		assert.Equal(t, body, *sent[i].Body)
		assert.Equal(t, "k", sent[i].Key)
		assert.Equal(t, settle.Headers{"tenant": "eu,us", "from": "a=b"}, sent[i].Headers)
	}
	a = call(t, `{"id":"7","key":"own","headers":{"n":5},"body":"three"}`, "publish", "orders", "-messages", "-header", "tenant=eu", "-key", "k")
	require.Zero(t, a.code, a.errs)
	last := decodeAll[letter](t, mustCall(t, "tail", "-n", "1", "-json", "orders"))[0]
	assert.Equal(t, "7", last.MessageID)
	assert.Equal(t, "own", last.Key)
	assert.Equal(t, settle.Headers{"tenant": "eu", "n": 5.0}, last.Headers)
}

// On RabbitMQ, a delayed message goes to the wait queue that also holds the queue's retries.
func TestPublish_DelayUsesRabbitWaitQueue(t *testing.T) {
	url := services.URL(t, services.Rabbit)
	broker, err := rabbit.New(rabbit.Config{URLs: []string{url}})
	require.NoError(t, err)
	defer broker.Close(t.Context())
	orders := &rabbit.QuorumQueue{Broker: broker, Queue: uniqueName(), DeclareTopology: true, Delay: rabbit.WaitQueue{}}
	topology, err := orders.Topology(settle.Options{})
	require.NoError(t, err)
	require.NoError(t, broker.Declare(t.Context(), topology))
	defer func() {
		c, err := amqp.Dial(url)
		require.NoError(t, err)
		defer c.Close()
		ch, err := c.Channel()
		require.NoError(t, err)
		for _, q := range topology.Queues {
			_, err = ch.QueueDelete(q.Name, false, false, false)
			assert.NoError(t, err)
		}
	}()
	a := call(t, "later", "-url", url, "publish", "-delay", "1h", orders.Queue)
	require.Zero(t, a.code, a.errs)
	depth, err := orders.Depth(t.Context(), "")
	require.NoError(t, err)
	assert.EqualValues(t, 1, *depth.Delayed)
}
