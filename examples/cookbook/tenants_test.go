package cookbook

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestLimit_PerTenantOnRabbitMQ(t *testing.T) {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{amqpURL(t)}}) // your amqp:// URL
	require.NoError(t, err)
	defer broker.Close(context.Background())
	db, err := sqlite.Open(t.TempDir()+"/app.db", sqlite.Options{}) // in your service: a database that every instance reaches
	require.NoError(t, err)
	a := app.New(db, app.Config{})
	require.NoError(t, a.Migrate(t.Context()))
	require.NoError(t, a.Control.SetDefaultLimit(t.Context(), "exports", control.Limit{By: control.ByKey, Concurrency: 1}))
	started := make(chan string, 1)
	exports := a.Consume(broker.Jobs("exports"), 2, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		started <- d.Key
		<-t.Context().Done() // a long export
		return settle.Ack()
	})
	go a.Run(t.Context())
	require.NoError(t, exports.WaitOpen(t.Context()))
	ann := settle.Message{Key: "ann"}
	bob := settle.Message{Key: "bob"}
	require.NoError(t, (&rabbit.Publisher{Broker: broker, RoutingKey: "exports"}).Publish(t.Context(), ann, ann, ann, bob))
	require.ElementsMatch(t, []string{"ann", "bob"}, []string{<-started, <-started}) // ann's backlog does not delay bob
}
