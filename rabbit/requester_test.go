package rabbit

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// startResponder consumes a new queue, calls answer for each request, and returns the queue's name.
func startResponder(t testing.TB, server string, answer func(*settle.Delivery, amqp.Delivery)) string {
	t.Helper()
	queue, raw := rawQueue(t, server, nil)
	requests, err := raw.Consume(queue, "", true, false, false, false, nil)
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for d := range requests {
			answer(&settle.Delivery{Body: d.Body, Native: d}, d)
		}
	}()
	t.Cleanup(func() {
		raw.Close()
		<-done
	})
	return queue
}

// Each of many concurrent requests gets its own reply. Requests are transient and expire.
func TestRequest(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		b, _ := testBroker(t, server, nil)
		replier, _ := testBroker(t, server, nil)
		queue := startResponder(t, server, func(request *settle.Delivery, d amqp.Delivery) {
			assert.EqualValues(t, amqp.Transient, d.DeliveryMode)
			ms, err := strconv.Atoi(d.Expiration)
			assert.NoError(t, err)
			assert.LessOrEqual(t, ms, int(patience.Milliseconds()), "a request expires at its caller's deadline")
			assert.NoError(t, replier.Reply(context.Background(), request, settle.Message{
				Body: append([]byte("re: "), request.Body...), Headers: settle.Headers{"h": "v"}, To: "ignored",
			}))
		})
		r := &Requester{Broker: b, RoutingKey: queue, ContentType: "text/plain"}
		var asking sync.WaitGroup
		for i := range 8 {
			asking.Go(func() {
				for j := range 50 {
					body := fmt.Sprintf("%d.%d", i, j)
					reply, err := r.Request(within(t), settle.Message{Body: []byte(body)})
					if assert.NoError(t, err) {
						assert.Equal(t, "re: "+body, string(reply.Body))
						assert.Equal(t, "v", reply.Headers.Get("h"))
					}
				}
			})
		}
		asking.Wait()
		r.mu.Lock()
		defer r.mu.Unlock()
		assert.Empty(t, r.waiting)
	})
}

func TestRequest_InvalidDestination(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		b, _ := testBroker(t, server, nil)
		r := &Requester{Broker: b}
		_, err := r.Request(within(t), settle.Message{To: "settle-test-nowhere"})
		require.ErrorIs(t, err, settle.ErrUnroutable)
		assert.True(t, settle.IsPermanent(err))
		_, err = r.Request(within(t), settle.Message{})
		require.ErrorContains(t, err, "no destination")
		assert.True(t, settle.IsPermanent(err))
		_, err = (&Requester{}).Request(within(t), settle.Message{To: "q"})
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config)
		assert.Empty(t, r.waiting)
	})
}

// A request fails when its context ends. Its late reply is discarded, and the next request gets its
// own reply.
func TestRequest_LateReply(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		b, _ := testBroker(t, server, nil)
		var late []*settle.Delivery
		first, giveUp := context.WithCancelCause(within(t))
		defer giveUp(nil)
		queue := startResponder(t, server, func(request *settle.Delivery, _ amqp.Delivery) {
			late = append(late, request)
			if len(late) == 1 {
				giveUp(context.DeadlineExceeded)
				return
			}
			for _, r := range late {
				assert.NoError(t, b.Reply(context.Background(), r, settle.Message{Body: r.Body}))
			}
		})
		r := &Requester{Broker: b, RoutingKey: queue}
		_, err := r.Request(first, settle.Message{Body: []byte("first")})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Empty(t, r.waiting, "the abandoned request is forgotten")
		reply, err := r.Request(within(t), settle.Message{Body: []byte("second")})
		require.NoError(t, err)
		assert.Equal(t, "second", string(reply.Body))
	})
}

// A retired channel stays open until its pending replies have arrived.
func TestRequest_KeepsRetiredChannel(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	r := &Requester{Broker: b}
	asked := make(chan struct{})
	retired := make(chan struct{})
	r.RoutingKey = startResponder(t, url, func(request *settle.Delivery, _ amqp.Delivery) {
		close(asked)
		<-retired
		assert.NoError(t, b.Reply(context.Background(), request, settle.Message{Body: []byte("reply")}))
	})
	replied := make(chan error, 1)
	go func() {
		_, err := r.Request(within(t), settle.Message{})
		replied <- err
	}()
	<-asked
	p, ok := r.publisher.sender.channels.current()
	require.True(t, ok)
	eventually(t, func() bool { return len(p.window) == 0 }, "the request is confirmed")
	require.True(t, p.acquire())
	p.leakTokens(cap(p.window))
	p.release()
	close(retired)
	require.NoError(t, <-replied)
	eventually(t, p.IsClosed, "the channel closes after its last request")
}

// A pending request fails when the connection is lost. The next request uses a new connection.
func TestRequest_ConnectionLoss(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	line := faults.Proxy(t, server)
	b, _ := testBroker(t, line.URL(), nil)
	replier, _ := testBroker(t, server, nil)
	silent := make(chan struct{}, 1)
	queue := startResponder(t, server, func(request *settle.Delivery, _ amqp.Delivery) {
		select {
		case silent <- struct{}{}:
		default:
			assert.NoError(t, replier.Reply(context.Background(), request, settle.Message{}))
		}
	})
	r := &Requester{Broker: b, RoutingKey: queue}
	require.NoError(t, r.init())
	var asking sync.WaitGroup
	asking.Go(func() {
		_, err := r.Request(within(t), settle.Message{})
		assert.ErrorContains(t, err, "before the reply, so the request may or may not have been handled")
	})
	eventually(t, func() bool {
		ch, ok := r.publisher.sender.channels.current()
		return ok && len(silent) == 1 && len(ch.window) == 0
	}, "the request is received and confirmed")
	line.Sever()
	asking.Wait()
	_, err := r.Request(within(t), settle.Message{})
	require.NoError(t, err)
}

func TestReply(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		b, _ := testBroker(t, server, nil)
		queue, raw := rawQueue(t, server, nil)

		// Reply to a named queue, as other clients request.
		request := &settle.Delivery{Native: amqp.Delivery{ReplyTo: queue, CorrelationId: "c-1"}}
		require.NoError(t, b.Reply(within(t), request, settle.Message{Body: []byte("yes")}))
		d := drain(t, raw, queue, 1)[0]
		assert.Equal(t, "c-1", d.CorrelationId)
		assert.Equal(t, "yes", string(d.Body))

		gone := &settle.Delivery{Native: amqp.Delivery{ReplyTo: "settle-test-nowhere"}}
		err := b.Reply(within(t), gone, settle.Message{})
		require.ErrorIs(t, err, settle.ErrUnroutable)
		assert.True(t, settle.IsPermanent(err))

		for _, none := range []*settle.Delivery{{}, {Native: amqp.Delivery{}}} {
			err := b.Reply(within(t), none, settle.Message{})
			require.ErrorContains(t, err, "has no reply-to")
			assert.True(t, settle.IsPermanent(err))
		}
	})
}

// Replying to a requester that has disconnected succeeds. An invalid direct reply-to address does
// not break later replies.
func TestReply_RequesterIsGone(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		b, _ := testBroker(t, server, nil)
		requests := make(chan *settle.Delivery, 1)
		ctx, giveUp := context.WithCancelCause(within(t))
		defer giveUp(nil)
		queue := startResponder(t, server, func(request *settle.Delivery, _ amqp.Delivery) {
			requests <- request
			giveUp(context.DeadlineExceeded)
		})
		requester, _ := testBroker(t, server, nil)
		r := &Requester{Broker: requester, RoutingKey: queue}
		_, err := r.Request(ctx, settle.Message{})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, requester.Close(within(t)))
		request := <-requests
		require.NoError(t, b.Reply(within(t), request, settle.Message{}))

		var d amqp.Delivery
		require.True(t, request.As(&d))
		d.ReplyTo = d.ReplyTo[:strings.LastIndex(d.ReplyTo, ".")] + ".made-up"
		_ = b.Reply(within(t), &settle.Delivery{Native: d}, settle.Message{})
		other, raw := rawQueue(t, server, nil)
		require.NoError(t, b.Reply(within(t), &settle.Delivery{Native: amqp.Delivery{ReplyTo: other}}, settle.Message{}))
		drain(t, raw, other, 1)
	})
}

// After a rejection, a request to the same exchange is published in isolation. It still gets its
// reply.
func TestRequestAfterARefusal(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	exchange := unique(t, url, "x")
	r := &Requester{Broker: b, Exchange: exchange, RoutingKey: "k"}
	_, err := r.Request(within(t), settle.Message{})
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	queue, ch := rawQueue(t, url, nil)
	require.NoError(t, ch.ExchangeDeclare(exchange, Direct, true, false, false, false, nil))
	require.NoError(t, ch.QueueBind(queue, "k", exchange, false, nil))
	s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		assert.NoError(t, b.Reply(ctx, d, settle.Message{Body: []byte("reply")}))
		return settle.Ack()
	})
	for range 2 {
		b.rejections.expireAll()
		reply, err := r.Request(within(t), settle.Message{})
		require.NoError(t, err)
		assert.Equal(t, "reply", string(reply.Body))
	}
	s.stop()
}
