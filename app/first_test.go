package app_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// eachMailboxFlows is eachFlows with a second signal and a mailbox.
func eachMailboxFlows(t *testing.T, c app.Config, test func(*testing.T, *flows)) {
	eachMailboxFlowsIn(t, sqltest.ExtendedOnMySQL, c, test)
}

// eachMailboxFlowsIn is like eachMailboxFlows, with other tiers for the databases.
func eachMailboxFlowsIn(t *testing.T, tiers services.Tiers, c app.Config, test func(*testing.T, *flows)) {
	eachFlowsIn(t, tiers, c, func(t *testing.T, f *flows) {
		f.Router.Use(refusal, chat)
		require.NoError(t, f.migrate(t.Context()))
		test(t, f)
	})
}

// race returns the winner of one First.
func race(ctx context.Context, name string, timeout time.Duration) (string, error) {
	var approved, refused, said *string
	err := job.First(ctx, name, timeout, approval.Into(&approved), refusal.Into(&refused), chat.Into(&said))
	var winners []string
	for _, value := range []*string{approved, refused, said} {
		if value != nil {
			winners = append(winners, *value)
		}
	}
	return strings.Join(winners, " and "), err
}

func (f *flows) say(id, text string, options ...job.Option) {
	f.t.Helper()
	require.NoError(f.t, chat.Send(f.t.Context(), f.main, id, text, options...))
}

// listens returns a flow that joins the messages before "bye".
func listens(ctx context.Context, _ *settle.Delivery) (string, error) {
	return job.Loop(ctx, "chat", "", func(ctx context.Context, all string) (string, bool, error) {
		text, _, err := chat.Receive(ctx, "next", app.Forever)
		if text == "bye" {
			return all, false, err
		}
		return all + text + " ", true, err
	})
}

func TestFirst_TakesTheEarliestAndLeavesTheOthers(t *testing.T) {
	eachMailboxFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		both := func(ctx context.Context, d *settle.Delivery) (string, error) {
			winner, err := race(ctx, "race", days)
			if err != nil {
				return "", err
			}
			loser, err := awaitsApproval(days)(ctx, d)
			return winner + ", then " + loser, err
		}
		early, woken := f.enqueue("early", both), f.enqueue("woken", both)
		require.NoError(t, refusal.Send(t.Context(), f.main, early, "no"))
		f.send(early, "yes")
		f.start()
		assert.Equal(t, "no, then yes", f.result(early))

		f.until(woken, isWaiting)
		require.NoError(t, refusal.Send(t.Context(), f.main, woken, "no"))
		f.until(woken, func(info sqlq.Info) bool { return isWaiting(info) && info.Snoozes == 2 })
		assert.NoError(t, refusal.Send(t.Context(), f.main, woken, "no"))
		assert.ErrorIs(t, refusal.Send(t.Context(), f.main, woken, "never"), job.ErrSignalConflict)
		f.send(woken, "yes")
		assert.Equal(t, "no, then yes", f.result(woken))
		sqltest.Eventually(t, f.db, int64(0), "SELECT count(*) FROM jobs WHERE queue LIKE 'settle.signal.%' AND processed_at IS NULL")
		assert.Empty(t, f.log.with("message cancelled"))
	})
}

func TestFirst_TimeoutLeavesEveryCaseOpen(t *testing.T) {
	eachMailboxFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("reminds", func(ctx context.Context, _ *settle.Delivery) (string, error) {
			first, err := race(ctx, "before the reminder", days)
			if err != nil {
				return "", err
			}
			second, err := race(ctx, "after the reminder", days)
			return first + "/" + second, err
		})
		f.start()
		f.until(id, isWaiting)
		f.setDeadline(id, "before the reminder", time.Now().Add(-time.Minute))
		f.insertSignal(id, `"late for the first"`)
		assert.Equal(t, "/late for the first", f.result(id))
	})
}

func TestFirst_ReplacesAnAwaitInADeploy(t *testing.T) {
	eachMailboxFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("deployed", awaitsApproval(days))
		f.start()
		f.until(id, isWaiting)
		f.define("deployed", func(ctx context.Context, _ *settle.Delivery) (string, error) { return race(ctx, "race", days) })
		f.send(id, "yes")
		assert.Equal(t, "yes", f.result(id))
	})
}

func TestMailbox_KeepsTheOrderOfEachSender(t *testing.T) {
	const senders, each = 3, 25
	eachMailboxFlowsIn(t, sqltest.ExtendedOnMariaDB, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("listens", listens)
		f.start()
		var sending sync.WaitGroup
		for sender := range senders {
			sending.Go(func() {
				for n := range each {
					assert.NoError(t, chat.Send(t.Context(), f.main, id, fmt.Sprint(sender, "-", n)))
				}
			})
		}
		sending.Wait()
		f.insertInto("chat", id, "{}", `{"not":"a string"}`)
		f.insertInto("chat", id, "{}", `"bye"`)
		f.insertInto("chat", id, "{}", `"unread"`)
		next := map[string]int{}
		for text := range strings.FieldsSeq(f.result(id)) {
			sender, n, _ := strings.Cut(text, "-")
			assert.Equal(t, strconv.Itoa(next[sender]), n, "sender %s", sender)
			next[sender]++
		}
		assert.Equal(t, map[string]int{"0": each, "1": each, "2": each}, next)
		f.deadSignals("chat", "cannot decode", 1)
		f.deadSignals("chat", "ended without reading", 1)
		f.deadSignals("chat", "", 2)
		assert.ErrorIs(t, chat.Send(t.Context(), f.main, id, "hello?"), job.ErrSignalTooLate)
	})
}

func TestMailbox_UniqueForSkipsARetry(t *testing.T) {
	eachMailboxFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		one, two := f.enqueue("one", listens), f.enqueue("two", listens)
		event := job.UniqueFor("event-1", time.Hour)
		f.say(one, "hi", event)
		f.say(one, "hi", event)
		f.say(two, "hi", event)
		f.start()
		f.until(one, isWaiting)
		f.say(one, "hi", event)
		f.say(one, "hi")
		for id, want := range map[string]string{one: "hi hi ", two: "hi "} {
			f.say(id, "bye")
			assert.Equal(t, want, f.result(id))
		}
		f.say(one, "hi", event)
		assert.ErrorIs(t, chat.Send(t.Context(), f.main, one, "hi", job.UniqueFor("event-2", time.Hour)), job.ErrSignalTooLate)
		for _, option := range []job.Option{job.Delay(time.Hour), job.Unique("key"), job.Priority(1)} {
			assert.ErrorContains(t, chat.Send(t.Context(), f.main, one, "hi", option), "accepts only")
		}
	})
}

func TestMailbox_RejectsMessagesBeyondItsLimit(t *testing.T) {
	eachMailboxFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		full, other := f.enqueue("full", listens), f.enqueue("other", listens)
		digits := "(SELECT 0 AS d UNION SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION SELECT 5 UNION SELECT 6 UNION SELECT 7 UNION SELECT 8 UNION SELECT 9)"
		sqltest.Exec(t, f.db, fmt.Sprintf(`INSERT INTO jobs (queue, msg_key, payload) SELECT 'settle.signal.chat', '%s', '"hi"'
			FROM %s AS a, %[2]s AS b, %[2]s AS c, %[2]s AS d WHERE a.d + b.d + c.d + d.d > 0`, full, digits))
		f.say(other, "hi")
		f.say(full, "the last one")
		err := chat.Send(t.Context(), f.main, full, "one too many")
		assert.ErrorIs(t, err, job.ErrMailboxFull)
		assert.True(t, settle.IsPermanent(err))
		f.say(other, "hi")
	})
}

func TestMailbox_WorksInAFIFOTable(t *testing.T) {
	table := sqlq.Jobs("jobs", "")
	table.FIFO = true
	table.Priority = ""
	eachMailboxFlows(t, app.Config{Table: table}, func(t *testing.T, f *flows) {
		id := f.enqueue("ordered", func(ctx context.Context, d *settle.Delivery) (string, error) {
			if _, _, err := approval.For("1").Await(ctx, days); err != nil {
				return "", err
			}
			return listens(ctx, d)
		}, job.Key("account"))
		require.NoError(t, approval.For("2").Send(t.Context(), f.main, id, "early"))
		f.start()
		f.until(id, isWaiting)
		require.NoError(t, approval.For("1").Send(t.Context(), f.main, id, "yes"))
		f.until(id, func(info sqlq.Info) bool { return isWaiting(info) && info.Snoozes == 2 })
		f.say(id, "hi")
		f.say(id, "bye")
		assert.Equal(t, "hi ", f.result(id))
	})
}

func TestRowID_AddressesAJobThatHasAnID(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		signalsItself := func(ctx context.Context, d *settle.Delivery) (string, error) {
			if err := approval.Send(ctx, f.main, job.RowID(ctx), "order "+d.ID); err != nil {
				return "", err
			}
			return awaitsApproval(days)(ctx, d)
		}
		two, one := f.enqueue("two", signalsItself, job.ID("2")), f.enqueue("one", signalsItself, job.ID("1"))
		f.start()
		assert.Equal(t, "order 2", f.result(two))
		assert.Equal(t, "order 1", f.result(one))
		assert.ErrorContains(t, approval.Send(t.Context(), f.main, "ID7FROMTHEOUTBOX", "yes"), "outbox")
	})
}
