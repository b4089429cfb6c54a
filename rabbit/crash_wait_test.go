package rabbit

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

var crashDeferral = settle.Verdict{Action: settle.ActionSnooze, Deferred: true}

func deliveryTag(d *settle.Delivery) uint64 { return d.Native.(*delivery).native.DeliveryTag }

func TestMaxCrashes_WaitingSuspectIsNotCopied(t *testing.T) {
	eachCrashFixture(t, func(t *testing.T, f *crashFixture) {
		c := f.open()
		d := f.suspect(c)
		tag := deliveryTag(d)
		for _, delay := range []time.Duration{0, 30 * time.Millisecond} {
			v := crashDeferral
			v.Delay = delay
			start := time.Now()
			require.NoError(t, settleOne(t, c, d, v))
			d = receive(t, c, 1)[0]
			assert.GreaterOrEqual(t, time.Since(start), delay)
			assert.Equal(t, tag, deliveryTag(d))
			assert.Equal(t, []int{2, 1, 0}, []int{d.Crashes, d.Attempt, d.Snoozes})
		}

		d.Native.(*delivery).received -= maxSessionWait
		require.NoError(t, settleOne(t, c, d, crashDeferral))
		d = receive(t, c, 1)[0]
		assert.NotEqual(t, tag, deliveryTag(d), "a copy restarts the consumer timeout")
		assert.Equal(t, 2, d.Crashes)
	})
}

func TestMaxCrashes_WaitingSuspectsBlockNeitherOthersNorAStop(t *testing.T) {
	services.Extended(t)
	eachCrashFixture(t, func(t *testing.T, f *crashFixture) {
		c := f.open()
		suspects := c.settings.prefetch()
		c.settings.reg.MaxParked = suspects
		for range suspects {
			d := f.suspect(c).Native.(*delivery)
			require.True(t, c.outstanding.claim(d))
			c.retainWaiting(d, time.Hour)
		}
		publishTo(t, f.ch, f.queue, amqp.Publishing{MessageId: "healthy"})
		healthy := receive(t, c, 1)[0]
		assert.Equal(t, "healthy", healthy.ID)
		require.NoError(t, settleOne(t, c, healthy, settle.Verdict{Action: settle.ActionAck}))

		require.NoError(t, c.Stop(within(t)))
		for _, d := range receive(t, f.open(), suspects) {
			assert.Equal(t, []int{2, 1}, []int{d.Crashes, d.Attempt})
		}
	})
}

// Each killer runs for long enough that the others are deferred meanwhile.
func TestMaxCrashes_FindsSeveralKillersWithSlowConfirms(t *testing.T) {
	services.TestAll(t)
	eachCrashFixture(t, func(t *testing.T, f *crashFixture) {
		const killers = 6
		require.NoError(t, f.open().Close(within(t)))
		for i := range killers {
			publishTo(t, f.ch, f.queue, amqp.Publishing{MessageId: strconv.Itoa(i), Body: fmt.Append(nil, 800+100*i, "ms")})
		}
		line := faults.Proxy(t, f.url)
		line.Delay(40 * time.Millisecond)
		output := new(logBuffer)
		f.supervise(line.URL(), output)
		f.supervise(line.URL(), output)
		bound := killers * (crashOptions(f.queue).MaxCrashes + 3)
		crashes := func() int { return strings.Count(output.String(), "exiting") }
		found := map[string]bool{}
		for len(found) < killers {
			before := crashes()
			require.LessOrEqual(t, before, bound, "found only %v", found)
			eventually(t, func() bool { return crashes() > before || ready(t, f.ch, f.queue+".dead") > 0 }, "the search continues")
			for _, dead := range drain(t, f.ch, f.queue+".dead", ready(t, f.ch, f.queue+".dead")) {
				found[dead.MessageId] = true
			}
		}
		t.Log("crashes:", crashes())
	})
}

func TestMaxCrashes_OutlastsAPolicyBelowTheQueuesOwnLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.putPolicy("policy", "limit", "^(declared|existing)$", fmt.Sprintf(`{"delivery-limit":%d}`, operatorsLimit))
	ch := rawChannel(t, a.guest())
	arguments := amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 50, "x-dead-letter-exchange": "amq.fanout"}
	_, err := ch.QueueDeclare("existing", true, false, false, false, arguments)
	require.NoError(t, err)
	declared := &QuorumQueue{Broker: newBroker(t, a.guest()), Queue: "declared", DeclareTopology: true}
	_, err = openWarnings(t, declared, 25, "declared.dead")
	require.NoError(t, err)
	for _, q := range []*QuorumQueue{declared, existingSource(t, a.guest(), "existing")} {
		t.Run(q.Queue, func(t *testing.T) {
			publishTo(t, ch, q.Queue, amqp.Publishing{})
			for range operatorsLimit + 2 {
				assert.Equal(t, 1, interruptSession(t, q, 3).Attempt)
			}
		})
	}
}

func TestMaxCrashes_TrustsOnlyADeclaredLimit(t *testing.T) {
	t.Parallel()
	url := newAccount(t, services.Rabbit).guest()
	_, err := rawChannel(t, url).QueueDeclare("existing", true, false, false, false, amqp.Table{
		"x-queue-type": "quorum", "x-overflow": "reject-publish", "x-dead-letter-strategy": "at-least-once",
		"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "existing.dead",
	})
	require.NoError(t, err)
	for queue, distrusts := range map[string]bool{"existing": true, "declared": false} {
		r := registration(25, queue+".dead")
		r.MaxCrashes = 3
		q := &QuorumQueue{Broker: newBroker(t, url), Queue: queue, UseExisting: true, DeclareTopology: true}
		c, err := q.Open(within(t), r)
		require.NoError(t, err)
		assert.Equal(t, distrusts, c.(*consumer).policy.distrustsLimit, queue)
		require.NoError(t, c.Close(within(t)))
	}
}
