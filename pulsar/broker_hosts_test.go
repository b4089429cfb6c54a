package pulsar

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/faults"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// Of two hosts one is down, in either order: the other is found, by consumers and by
// publishers, and found again after a session was lost.
func TestOneLivingHostIsEnough(t *testing.T) {
	t.Parallel()
	for name, order := range map[string]func(dead, living string) string{
		"the first is down":  func(dead, living string) string { return "pulsar://" + dead + "," + living },
		"the second is down": func(dead, living string) string { return "pulsar://" + living + "," + dead },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(2, subscriptionName)
			b := v.broker(func(c *Config) { c.URL = order(unused(t), v.url[len("pulsar://"):]) })
			p := &Publisher{Broker: b, Topic: topic}
			all := numbered(40)
			publish(t, p, all[:20]...)
			j := newJournal()
			r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{MaxAttempts: 3, DeadLetter: topic + "-dead"})
			t.Cleanup(func() { v.remove(topic+"-dead", 0) })
			await(t, "nothing is handled", func() bool { return j.ackedOf(all[:20]) == 20 })
			opened := j.noticed(settle.NoticeOpened)
			v.unload(topic)
			publish(t, p, all[20:]...)
			await(t, "nothing is handled after the loss", func() bool { return j.ackedOf(all) == len(all) && j.noticed(settle.NoticeOpened) > opened })
			r.stop()
		})
	}
}

// The host in use goes and the other comes, and the other way round: consumers and publishers
// follow, nothing is lost.
func TestAnotherHostIsFoundAfterALoss(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	one := faults.Proxy(t, v.url)
	two := faults.Proxy(t, v.url)
	b := v.broker(func(c *Config) { c.URL = one.URL() + "," + two.Addr() })
	p := &Publisher{Broker: b, Topic: topic}
	two.Refuse()
	j := newJournal()
	r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
	all := numbered(60)
	publish(t, p, all[:20]...)
	await(t, "nothing is handled", func() bool { return j.ackedOf(all[:20]) == 20 })
	for i, change := range []struct{ down, up *faults.Line }{{one, two}, {two, one}} {
		opened := j.noticed(settle.NoticeOpened)
		change.up.Restore()
		change.down.Refuse()
		change.down.Sever()
		publish(t, p, all[20*(i+1):20*(i+2)]...)
		await(t, "the other host is not found", func() bool { return j.ackedOf(all) == 20*(i+2) && j.noticed(settle.NoticeOpened) > opened })
	}
	r.stop()
	v.settledAll(topic)
}

// openError is the error of one try to open a subscription. It has time to end: a try that StartTimeout cuts off says only that.
func openError(t *testing.T, b *Broker) error {
	t.Helper()
	_, err := (&Subscription{Broker: b, Topic: "orders", SubscriptionName: subscriptionName}).Open(soon(t), settle.Registration{Workers: 1, Prefetch: 1, Batch: 1, Logger: quiet, Notify: func(settle.Notice) {}})
	return err
}

// What cannot be reached is said host by host, with the cause of each.
func TestAnErrorNamesEachHost(t *testing.T) {
	one := unused(t)
	two := mockServer(t, []byte("HTTP/1.1 400 Bad Request\r\n"))
	b := brokerAt(t, nil, one+","+two)
	for what, err := range map[string]error{
		"a start":   openError(t, b),
		"a publish": (&Publisher{Broker: b, Topic: "orders"}).Publish(soon(t), settle.Message{}),
	} {
		require.Error(t, err, what)
		assert.ErrorContains(t, err, one+": dial tcp", what)
		assert.ErrorContains(t, err, two+": no handshake response: the server does not speak the Pulsar protocol", what)
	}
}

// A broker that advertises an address at which it cannot be reached: the library says
// "connection error" and no more.
func TestAnErrorNamesTheAdvertisedAddress(t *testing.T) {
	nowhere := unused(t)
	b := brokerAt(t, nil, advertising(t, nowhere))
	err := openError(t, b)
	require.Error(t, err)
	assert.ErrorContains(t, err, nowhere)
	assert.ErrorContains(t, err, "connection refused")
	assert.ErrorContains(t, err, "advertisedAddress")
}

// advertising is a broker that says of every topic that another has it.
func advertising(t *testing.T, other string) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var serving sync.WaitGroup
	serve := func(conn net.Conn) {
		defer conn.Close()
		for {
			command, err := wire.ReadFrame(conn)
			if err != nil {
				return
			}
			fields, _ := wire.Decode(command.Body)
			request := fields.Varint(2)
			var answer []byte
			switch command.Type {
			case commandConnect:
				answer = connected
			case commandMetadata:
				answer = frame(commandMetadataAnswer, withNumber(withNumber(withNumber(nil, 1, 0), 2, request), 3, 0))
			case commandLookUp:
				answer = frame(commandLookUpAnswer, withNumber(withNumber(withText(nil, foundURL, "pulsar://"+other), foundState, foundThere), 4, request))
			}
			if _, err := conn.Write(answer); err != nil {
				return
			}
		}
	}
	serving.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			serving.Go(func() { serve(conn) })
		}
	})
	t.Cleanup(func() {
		listener.Close()
		serving.Wait()
	})
	return listener.Addr().String()
}

// A host that accepts us and is of no use for more is not asked first again.
func TestADoubtfulHostIsNotAskedFirst(t *testing.T) {
	good := mockServer(t, connected)
	other := mockServer(t, connected)
	b := brokerAt(t, nil, good+","+other)
	first, err := b.reach(context.Background())
	require.NoError(t, err)
	again, err := b.reach(context.Background())
	require.NoError(t, err)
	assert.Same(t, first, again, "the one that was good is kept")
	b.demote(first)
	next, err := b.reach(context.Background())
	require.NoError(t, err)
	assert.NotEqual(t, first.host, next.host)
}

func TestServer_IsFirstHostOfURL(t *testing.T) {
	var seen settle.Server
	b := brokerAt(t, func(c *Config) {
		c.Middleware = []settle.PublishMiddleware{func(settle.PublishFunc) settle.PublishFunc {
			return func(ctx context.Context, _ settle.Place, _ []settle.Message) error {
				seen = settle.ServerFrom(ctx)
				return nil
			}
		}}
	}, "[::1],127.0.0.1:1")
	want := settle.Server{Address: "::1", Port: 6650}
	assert.Equal(t, want, (&Subscription{Broker: b}).Server())
	assert.Zero(t, new(Subscription).Server())
	require.NoError(t, (&Publisher{Broker: b, Topic: "orders"}).Publish(t.Context(), settle.Message{}))
	assert.Equal(t, want, seen)
}
