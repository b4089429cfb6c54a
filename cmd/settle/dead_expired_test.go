package main

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

func TestRedrive_ReportsTheExpiredMessagesThatItLeaves(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	queue := uniqueName()
	dead := queue + deadSuffix
	for name, args := range map[string]amqp.Table{queue: {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}, dead: nil} {
		_, err = ch.QueueDeclare(name, true, false, false, false, args)
		require.NoError(t, err)
		defer func() {
			_, err := ch.QueueDelete(name, false, false, false)
			assert.NoError(t, err)
		}()
	}
	expireOne := func() {
		require.NoError(t, ch.Publish("", queue, true, false, amqp.Publishing{Expiration: "1"}))
		require.Eventually(t, func() bool {
			q, err := ch.QueueDeclarePassive(dead, true, false, false, false, nil)
			return err == nil && q.Messages == 1
		}, services.Patience(20*time.Second), 10*time.Millisecond)
	}
	redrive := func(args ...string) string {
		return mustCall(t, append([]string{"-url", url, "dead", "redrive"}, args...)...)
	}

	expireOne()
	assert.Equal(t, "0 dead letters redriven\n1 expired message left in the queue; to run expired messages, add -cause expired\n", redrive("-all", dead))
	assert.JSONEq(t, `{"done":0,"expired":1,"refused":0,"refusals":[]}`, redrive("-all", "-json", dead))
	assert.Equal(t, "1 dead letter redriven\n", redrive("-cause", "expired", dead))

	_, err = ch.QueuePurge(queue, false)
	require.NoError(t, err)
	expireOne()
	assert.Equal(t, "1 dead letter redriven\n", redrive("-cause-id", causeID("expired"), dead))
}
