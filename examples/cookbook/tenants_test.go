package cookbook

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestLimit_PerTenantOnRabbitMQ(t *testing.T) {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{amqpURL(t)}}) // your amqp:// URL
	require.NoError(t, err)
	defer broker.Close(context.Background())
	db, err := sqlite.Open(t.TempDir()+"/control.db", sqlite.Options{}) // in your service: a database that every instance reaches
	require.NoError(t, err)
	ctl := control.New(db, control.Options{})
	require.NoError(t, ctl.CreateTable(t.Context()))
	require.NoError(t, ctl.SetDefaultLimit(t.Context(), "exports", control.Limit{By: control.ByKey, Concurrency: 1}))
	started := make(chan string, 1)
	rt := &settle.Runtime{Control: ctl}
	exports := &rabbit.QuorumQueue{Broker: broker, Queue: "exports", DeclareTopology: true, Delay: rabbit.DelayLevels{}}
	rt.Handle(exports, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		started <- d.Key
		<-t.Context().Done() // a long export
		return settle.Ack()
	}, settle.Options{Workers: 2, MaxAttempts: 5, DeadLetter: "exports.dead"})
	go rt.Run(t.Context())
	require.Eventually(t, func() bool { return rt.Ready() == nil }, time.Minute, 10*time.Millisecond)
	ann := settle.Message{Key: "ann"}
	bob := settle.Message{Key: "bob"}
	require.NoError(t, (&rabbit.Publisher{Broker: broker, RoutingKey: "exports"}).Publish(t.Context(), ann, ann, ann, bob))
	require.ElementsMatch(t, []string{"ann", "bob"}, []string{<-started, <-started}) // ann's backlog does not delay bob
}
