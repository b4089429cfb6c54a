package rabbit

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestFallbackDeadLetter_IsDeclaredAtFirstUse(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue := unique(t, url, "orders")
	removeByName(t, url, queue+".dead")
	s := serve(t, &ClassicQueue{Broker: newBroker(t, url), Queue: queue, DeclareTopology: true}, settle.Options{}, acksOrders)
	s.opened(1)
	_, err := rawChannel(t, url).QueueDeclarePassive(queue+".dead", true, false, false, false, nil)
	require.True(t, isCode(err, amqp.NotFound), err)

	ch := rawChannel(t, url)
	for round := range 2 { // the second time, an operator has deleted the queue
		publishTo(t, ch, queue, poison)
		s.awaitDeadLettered(round + 1)
		assert.Equal(t, poison.Body, drain(t, ch, queue+".dead", 1)[0].Body)
		_, err = ch.QueueDelete(queue+".dead", false, false, false)
		require.NoError(t, err)
	}
}

func TestFallbackDeadLetter_RejectsAQueueThatLeadsBack(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, ch := rawQueue(t, url, nil)
	removeByName(t, url, queue+".dead")
	_, err := ch.QueueDeclare(queue+".dead", true, false, false, false,
		amqp.Table{"x-message-ttl": int64(1), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue})
	require.NoError(t, err)
	publishTo(t, ch, queue, poison)
	s := serve(t, &QuorumQueue{Broker: newBroker(t, url), Queue: queue, UseExisting: true}, settle.Options{}, acksOrders)
	eventually(t, func() bool { return s.noticed(settle.NoticeRefused) > 0 }, "the dead letter is reported")
	err = s.notice(settle.NoticeRefused).Err
	assert.ErrorIs(t, err, settle.ErrNoDeadLetter)
	assert.ErrorContains(t, err, "may not keep dead letters")
	s.stop()
	assert.Equal(t, poison.Body, consumeAll(t, ch, queue, 1)[0].Body)
}

func TestNoDeadLetter_CountsAsADropOnlyWithoutAnExchange(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.putPolicy("policy", "dlx", "^routed$", `{"dead-letter-exchange":"","dead-letter-routing-key":"theirs"}`)
	ch := rawChannel(t, a.url)
	for _, name := range []string{"routed", "plain", "theirs"} {
		_, err := ch.QueueDeclare(name, true, false, false, false, nil)
		require.NoError(t, err)
	}
	managed, _ := testBroker(t, a.url, a.withManagement())
	for queue, keeps := range map[string]bool{"routed": true, "plain": false} {
		c, err := (&ClassicQueue{Broker: managed, Queue: queue}).Open(within(t), registration(0, ""))
		require.NoError(t, err)
		<-c.(*consumer).policiesRead
		assert.Equal(t, keeps, c.Traits().ServerDeadLetters(), queue)
		require.NoError(t, c.Close(within(t)))
	}
}
