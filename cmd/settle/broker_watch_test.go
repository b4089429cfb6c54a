package main

import (
	"context"
	"log/slog"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/control"
)

func TestBrokerWatch_KeepsTheDeadLettersThroughAnOutage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachBroker(t, func(t *testing.T, flags []string, queue string, q source) {
		seedDeadLetters(t, q, queue+deadSuffix, "card declined")
		connect := func(address string) brokerServer {
			var with target
			open := openRabbit
			switch q.Place().Broker {
			case kindKafka:
				open = openKafka
			case kindPulsar:
				open = openPulsar
				with.token = services.PulsarToken(t)
			}
			srv, err := open(address, with, slog.New(slog.DiscardHandler))
			require.NoError(t, err)
			t.Cleanup(srv.close)
			return srv.(brokerServer)
		}
		names := []string{control.NameOf(q)}
		var watch brokerWatch
		watch.set(readBroker(t.Context(), connect(flags[1]), nil, names))

		line := faults.Proxy(t, flags[1])
		line.Refuse()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		queues, err := readBroker(ctx, connect(line.URL()), nil, names)
		require.Error(t, brokerFailure(queues, err))
		watch.set(queues, err)

		ui := settleui.NewStandalone(settleui.Options{Sources: watch.list})
		assert.EventuallyWithT(t, func(c *assert.CollectT) {
			assert.Contains(c, visit(ui, "", "source="+url.QueryEscape(q.Name())).text(), "card declined")
		}, deadline, 200*time.Millisecond)
	})
}

func TestUI_ShowsAKafkaSubscriptionAsOneQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	address := services.URL(t, services.Kafka)
	for _, deadLetter := range []string{"default", "custom"} {
		t.Run(deadLetter, func(t *testing.T) {
			t.Parallel()
			admin, err := kadm.NewOptClient(kgo.SeedBrokers(address))
			require.NoError(t, err)
			defer admin.Close()
			broker, err := kafka.New(kafka.Config{Brokers: []string{address}})
			require.NoError(t, err)
			defer broker.Close(t.Context())
			s := broker.Jobs(uniqueName(), uniqueName())
			publisher := &kafka.Publisher{Broker: broker, Topic: s.Topic}
			q := jobsQueue{Source: s, Publisher: publisher, connection: []string{"-url", "kafka://" + address}, dead: s.DeadLetterName()}
			if deadLetter == "custom" {
				q.dead = s.Topic + deadSuffix
			}
			_, err = admin.CreateTopic(t.Context(), 1, 1, nil, s.Topic)
			require.NoError(t, err)
			defer admin.DeleteTopics(t.Context(), s.Topic, s.RetryTopic, s.RedriveTopic, s.Topic+"."+s.Group+".checkpoints", q.dead, q.dead+".removed")
			require.Eventually(t, func() bool { return publisher.Check(t.Context()) == nil }, deadline, deadline/1000)

			// The group commits an offset in the redrive topic. Then two more records wait there, and one in the topic.
			seedDeadLetters(t, q, q.dead, "timeout", "declined", "declined")
			require.Equal(t, "1 dead letter redriven\n", q.run(t, "dead redrive -cause timeout DLQ").out)
			q.ackOne(t)
			require.Equal(t, "2 dead letters redriven\n", q.run(t, "dead redrive -cause declined DLQ").out)
			require.NoError(t, q.Publish(t.Context(), settle.Message{}))

			ui, stop := newUIOperator(t, slices.Concat(q.connection, []string{"-subscription", s.Group})...)
			defer stop()
			overview := ui.open("")
			assert.Contains(t, overview.text(), s.Topic+"/"+s.Group)
			require.NotContains(t, overview.text(), s.RedriveTopic)
			require.NotContains(t, overview.text(), s.RetryTopic)
			assert.EventuallyWithT(t, func(c *assert.CollectT) {
				assert.Contains(c, ui.open("").html, `data-label="Ready">3`)
			}, deadline, 200*time.Millisecond)
		})
	}
}
