package settleui_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
)

// refusingBroker is a publisher that cannot connect until it is restored.
type refusingBroker struct{ restored atomic.Bool }

func (b *refusingBroker) Publish(context.Context, ...settle.Message) error {
	if b.restored.Load() {
		return nil
	}
	return &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
}

// waitingRecords returns an outbox with n records.
func (d *database) waitingRecords(n int) *outbox.Box {
	box := outbox.New(d.DB, outbox.Standard("events"), outbox.Options{Logger: d.log.logger()})
	require.NoError(d.t, box.CreateTable(d.t.Context()))
	require.NoError(d.t, box.Publisher().Publish(d.t.Context(), slices.Repeat([]settle.Message{{To: "orders"}}, n)...))
	return box
}

// The service has a relay and no consumer. Only the standalone UI is given the outbox.
func TestOutbox_OutageIsVisibleWithItsCause(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		box := d.waitingRecords(20)
		broker := new(refusingBroker)
		rt := &settle.Runtime{Logger: d.log.logger(), Control: newControl(d), StartEmpty: true}
		rt.Add(&outbox.Relay{Box: box, Publisher: broker, Done: outbox.OnConfirm})
		own := &visitor{t: t, page: settleui.New(rt, settleui.Options{})}
		restricted := &visitor{t: t, page: settleui.New(rt, settleui.Options{MaySee: func(*http.Request, settleui.Field) bool { return false }})}
		reports := d.standalone(settleui.Options{Control: newControl(d)})
		tables := d.standalone(settleui.Options{Outboxes: []*outbox.Box{box}})
		run(t, rt)
		severities := func() (all []settle.Severity) {
			fleet, err := newControl(d).Fleet(t.Context(), control.FleetOptions{})
			require.NoError(t, err)
			for _, a := range fleet.Attention {
				all = append(all, a.Severity)
			}
			return all
		}
		check := func(oldest string, severity settle.Severity) {
			t.Helper()
			assert.Equal(t, []settle.Severity{severity}, severities())
			for name, v := range map[string]*visitor{"own": own, "reports": reports, "tables": tables} {
				text := v.open("").text()
				assert.Regexp(t, `Needs attention .*the broker is unreachable.*connection refused`, text, name)
				assert.NotContains(t, text, "behind an unfinished record", name)
			}
			for _, v := range []*visitor{own, tables} {
				assert.Regexp(t, `Oldest `+oldest+` .* Sending fails: the broker is unreachable: dial tcp: connection refused`, v.open("").follow("Outbox of").text())
			}
			assert.Contains(t, restricted.open("").text(), "the broker is unreachable")
			assert.NotContains(t, restricted.open("").text()+restricted.open("?view=outbox").text(), "connection refused")
		}

		time.Sleep(45 * time.Second)
		check("45 s", settle.SeverityWarning)
		time.Sleep(255 * time.Second)
		check("5 min", settle.SeverityUrgent)
		for _, s := range rt.Symptoms() {
			assert.Contains(t, s.Text, "the broker is unreachable")
		}

		broker.restored.Store(true)
		time.Sleep(90 * time.Second)
		assert.Empty(t, severities())
		assert.Contains(t, own.open("").text(), "Nothing needs attention")
		page := own.open("").follow("Outbox").text()
		assert.Contains(t, page, "Ready 0 Running 0 Scheduled 0 Oldest 0 s")
		assert.NotContains(t, page, "Sending fails")
	})
}

// The backlog exceeds what the relay holds for one destination, so some records are deferred without a try.
func TestOutbox_OutageOfARelayWithoutTheRuntimeKeepsItsCause(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		box := d.waitingRecords(1000)
		v := &visitor{t: t, page: settleui.New(&settle.Runtime{}, settleui.Options{Tables: []sqlq.Browser{d.emails}})}
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() {
			done <- (&outbox.Relay{Box: box, Publisher: outbox.ByQueue(slowRefusal("orders"), slowRefusal("other")), Done: outbox.OnConfirm}).Run(ctx)
		}()
		time.Sleep(30 * time.Second)
		for i := range 12 {
			time.Sleep(15 * time.Second)
			assert.Regexp(t, `Needs attention .*the broker is unreachable.*connection refused`, v.open("").text(), i)
		}
		stop()
		require.NoError(t, <-done)
		assert.Empty(t, outbox.Relayed(d.DB))
	})
}

// slowRefusal is a queue that tries to connect until its context ends, as RabbitMQ's does.
type slowRefusal string

func (queue slowRefusal) Place() settle.Place { return settle.Place{Queue: string(queue)} }

func (slowRefusal) Publish(ctx context.Context, _ ...settle.Message) error {
	<-ctx.Done()
	return &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
}

func TestOutbox_OfARelayIsShownOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		box := d.waitingRecords(1)
		rt := &settle.Runtime{Logger: d.log.logger(), StartEmpty: true}
		same := outbox.New(d.DB, outbox.Standard("events"), outbox.Options{})
		visitors := []*visitor{{t: t, page: settleui.New(rt, settleui.Options{})}, {t: t, page: settleui.New(rt, settleui.Options{Outboxes: []*outbox.Box{same}})}}
		rejecting := publisherFunc(func() error { return settle.Permanent(errors.New("no such exchange")) })
		for range 2 {
			rt.Add(&outbox.Relay{Box: box, Publisher: rejecting, Done: outbox.OnConfirm})
		}
		run(t, rt)
		for _, v := range visitors {
			v.await("", "The outbox has 1 dead letter.")
			page := v.open("").follow("Outbox")
			assert.NotContains(t, page.html, `id="outbox-1"`)
			assert.Contains(t, page.follow("1 dead letters").text(), "no such exchange")
		}
	})
}

type publisherFunc func() error

func (f publisherFunc) Publish(context.Context, ...settle.Message) error { return f() }
