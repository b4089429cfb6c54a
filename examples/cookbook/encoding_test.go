package cookbook

import (
	"bytes"
	"compress/gzip"
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/rabbit"
)

func TestMessage_CompressedWithReplyTo(t *testing.T) {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{amqpURL(t)}}) // your amqp:// URL
	require.NoError(t, err)
	defer broker.Close(context.Background())
	got := make(chan string, 1)
	a := app.NewWithoutDB(app.Config{})
	quotes := a.Consume(broker.Jobs("quotes"), 1, settle.JSON(func(_ context.Context, sku string, d *settle.Delivery) settle.Outcome {
		got <- sku + ", reply to " + d.ReplyTo // broker.Reply(ctx, d, answer) publishes there
		return settle.Ack()
	})) // JSON decompresses the body
	go a.Run(t.Context())
	defer a.Runtime.Shutdown(t.Context())
	require.NoError(t, quotes.WaitOpen(t.Context()))
	var body bytes.Buffer
	zip := gzip.NewWriter(&body)
	zip.Write([]byte(`"sku-7"`))
	require.NoError(t, zip.Close())
	m := settle.Message{To: "quotes", Body: body.Bytes(), ContentEncoding: "gzip", ReplyTo: "quotes.done"}
	require.NoError(t, (&rabbit.Publisher{Broker: broker}).Publish(t.Context(), m))
	require.Equal(t, "sku-7, reply to quotes.done", <-got)
}
