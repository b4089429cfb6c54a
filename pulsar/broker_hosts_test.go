package pulsar

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// One of two hosts is down, in either order. Consumers and publishers use the other, also after a
// lost session.
func TestHosts_OneAvailableHostIsEnough(t *testing.T) {
	t.Parallel()
	for name, order := range map[string]func(dead, alive string) string{
		"the first is down":  func(dead, alive string) string { return "pulsar://" + dead + "," + alive },
		"the second is down": func(dead, alive string) string { return "pulsar://" + alive + "," + dead },
	} {
		t.Run(name, func(t *testing.T) {
			if name != "the first is down" {
				services.Extended(t)
			}
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(2, subscriptionName)
			b := v.broker(func(c *Config) { c.URL = order(unusedAddress(t), v.url[len("pulsar://"):]) })
			p := &Publisher{Broker: b, Topic: topic}
			all := numbered(40)
			publish(t, p, all[:20]...)
			j := newJournal()
			r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{MaxAttempts: 3, DeadLetter: topic + "-dead"})
			t.Cleanup(func() { v.remove(topic+"-dead", 0) })
			await(t, "nothing is handled", func() bool { return j.ackedOf(all[:20]) == 20 })
			opened := j.noticeCount(settle.NoticeOpened)
			v.unload(topic)
			publish(t, p, all[20:]...)
			await(t, "nothing is handled after the loss", func() bool { return j.ackedOf(all) == len(all) && j.noticeCount(settle.NoticeOpened) > opened })
			r.stop()
		})
	}
}

// The host in use goes down as the other comes up, and then the reverse. Consumers and publishers
// follow, and no message is lost.
func TestHosts_FailOverAndBack(t *testing.T) {
	services.Extended(t)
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
		opened := j.noticeCount(settle.NoticeOpened)
		change.up.Restore()
		change.down.Refuse()
		change.down.Sever()
		publish(t, p, all[20*(i+1):20*(i+2)]...)
		await(t, "the other host is not found", func() bool { return j.ackedOf(all) == 20*(i+2) && j.noticeCount(settle.NoticeOpened) > opened })
	}
	r.stop()
	v.awaitEmptyBacklog(topic)
}

// openError returns the error of one Open call. It avoids the runtime, whose StartTimeout could
// replace that error with a timeout.
func openError(t *testing.T, b *Broker) error {
	t.Helper()
	_, err := (&Subscription{Broker: b, Topic: "orders", SubscriptionName: subscriptionName}).Open(testContext(t), settle.Registration{Workers: 1, Prefetch: 1, Batch: 1, Logger: quiet, Notify: func(settle.Notice) {}})
	return err
}

func TestHosts_ErrorGivesCauseForEachHost(t *testing.T) {
	one := unusedAddress(t)
	two := mockServer(t, []byte("HTTP/1.1 400 Bad Request\r\n"))
	b := brokerAt(t, nil, one+","+two)
	for what, err := range map[string]error{
		"a start":   openError(t, b),
		"a publish": (&Publisher{Broker: b, Topic: "orders"}).Publish(testContext(t), settle.Message{}),
	} {
		require.Error(t, err, what)
		assert.ErrorContains(t, err, one+": dial tcp", what)
		assert.ErrorContains(t, err, two+": no handshake response: the server does not speak the Pulsar protocol", what)
	}
}

// The broker advertises an unreachable address. The error names that address, whereas the client
// library says only "connection error".
func TestHosts_ErrorNamesAdvertisedAddress(t *testing.T) {
	nowhere := unusedAddress(t)
	b := brokerAt(t, nil, redirectingServer(t, nowhere))
	err := openError(t, b)
	require.Error(t, err)
	assert.ErrorContains(t, err, nowhere)
	assert.ErrorContains(t, err, "connection refused")
	assert.ErrorContains(t, err, "advertisedAddress")
}

// redirectingServer starts a mock broker that answers every lookup with the address other.
func redirectingServer(t *testing.T, other string) string {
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

func TestHosts_DemotedHostIsNotTriedFirst(t *testing.T) {
	good := mockServer(t, connected)
	other := mockServer(t, connected)
	b := brokerAt(t, nil, good+","+other)
	first, err := b.reach(context.Background())
	require.NoError(t, err)
	again, err := b.reach(context.Background())
	require.NoError(t, err)
	assert.Same(t, first, again, "the working host is reused")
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
