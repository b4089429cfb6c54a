package rabbit

import (
	"context"
	"sync/atomic"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
)

func TestJobMaxAttempts_AppliesOrFailsTheStart(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b := newBroker(t, url)
	var runs atomic.Int32
	var router job.Router
	job.Define[int]("patient", job.MaxAttempts(5)).Handle(&router, func(context.Context, int, *settle.Delivery) settle.Outcome {
		runs.Add(1)
		return settle.Retry(assert.AnError)
	})
	dead, ch := rawQueue(t, url, nil)
	three := settle.Options{MaxAttempts: 3, DeadLetter: dead}
	declared := func() *QuorumQueue { // by a consumer without the type
		source := &QuorumQueue{Broker: b, Queue: unique(t, url, "q"), DeclareTopology: true}
		topology, err := source.Topology(three)
		require.NoError(t, err)
		require.NoError(t, b.Declare(within(t), topology))
		return source
	}
	expectFiveRuns := func(source settle.Source, o settle.Options) {
		t.Helper()
		s := serve(t, source, o, router.Handler())
		s.opened(1)
		publishTo(t, ch, source.Place().Queue, amqp.Publishing{Type: "patient", Body: []byte("1")})
		s.awaitDeadLettered(1)
		s.stop()
		assert.EqualValues(t, 5, runs.Swap(0), source.Name())
	}

	expectFiveRuns(&QuorumQueue{Broker: b, Queue: unique(t, url, "q"), DeclareTopology: true}, three)
	expectFiveRuns(&QuorumQueue{Broker: b, Queue: declared().Queue, UseExisting: true}, three)
	classic, _ := rawQueue(t, url, nil)
	expectFiveRuns(&ClassicQueue{Broker: b, Queue: classic}, settle.Options{DeadLetter: dead})

	err := serve(t, declared(), three, router.Handler()).result()
	assert.ErrorContains(t, err, `job "patient" raises MaxAttempts to 5`)
}
