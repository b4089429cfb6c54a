package cookbook

import (
	"bytes"
	"compress/gzip"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

func TestMessage_CompressedWithReplyTo(t *testing.T) {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{amqpURL(t)}}) // your amqp:// URL
	require.NoError(t, err)
	defer broker.Close(context.Background())
	got := make(chan string, 1)
	rt := &settle.Runtime{}
	rt.Handle(&rabbit.BroadcastQueue{Broker: broker, Bindings: []rabbit.Binding{{Exchange: "amq.direct", Key: "quote"}}}, // or any queue
		settle.JSON(func(_ context.Context, sku string, d *settle.Delivery) settle.Outcome { // JSON decompresses the body
			got <- sku + ", reply to " + d.ReplyTo // broker.Reply(ctx, d, answer) publishes there
			return settle.Ack()
		}), settle.Options{})
	go rt.Run(t.Context())
	require.Eventually(t, func() bool { return rt.Ready() == nil }, time.Minute, 10*time.Millisecond)
	var body bytes.Buffer
	zip := gzip.NewWriter(&body)
	zip.Write([]byte(`"sku-7"`))
	require.NoError(t, zip.Close())
	m := settle.Message{To: "quote", Body: body.Bytes(), ContentEncoding: "gzip", ReplyTo: "quotes.done"}
	require.NoError(t, (&rabbit.Publisher{Broker: broker, Exchange: "amq.direct"}).Publish(t.Context(), m))
	require.Equal(t, "sku-7, reply to quotes.done", <-got)
}
