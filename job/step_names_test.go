package job_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// remind sleeps and then sends mail number i of three. It appends the mail's key to keys.
func remind(ctx context.Context, i int, pause time.Duration, keys *[]string) (int, bool, error) {
	if err := job.Sleep(ctx, fmt.Sprint("wait ", i), pause); err != nil {
		return i, true, err
	}
	_, err := job.Step(ctx, "send", func(ctx context.Context) (int, error) {
		*keys = append(*keys, job.IdempotencyKey(ctx))
		return i, nil
	})
	return i + 1, i < 2, err
}

func TestLoop_GivesEachIterationItsOwnNames(t *testing.T) {
	var keys []string
	r := runnerOf(t, func(ctx context.Context) error {
		return errOf(job.Loop(ctx, "mails", 0, func(ctx context.Context, i int) (int, bool, error) { return remind(ctx, i, time.Hour, &keys) }))
	})
	for range 3 {
		require.Equal(t, settle.ActionSnooze, r.Run().Action())
		r.Advance(time.Hour)
		r.InterruptAfter("send")
	}
	require.Equal(t, settle.Ack(), r.Run())
	assert.Len(t, keys, 3)
	assert.Equal(t, []string{"mails"}, r.Steps(), "a finished iteration leaves no entry")
}

// An earlier release has stored "send" without its iteration.
func TestLoop_FindsTheIterationOfAStepWithoutAScope(t *testing.T) {
	s := &shop{database: openTable(t, sqltest.SQLite, sqlq.Jobs("jobs", "default"))}
	send := func(hour int) string {
		return fmt.Sprintf(`{"name":"send","kind":"step","at":"2020-01-01T0%d:00:00Z","value":0}`, hour)
	}
	mails := func(done int) string {
		return fmt.Sprintf(`{"name":"mails","kind":"loop","at":"2020-01-01T05:00:00Z","value":%d,"iterations":%[1]d,"more":true}`, done)
	}
	want := map[string]int{}
	for entries, remaining := range map[string]int{
		send(4):                  2,
		send(4) + "," + mails(1): 2,
		send(6) + "," + mails(1): 2, // the order overrides the clocks
		mails(1) + "," + send(4): 1,
		mails(2) + "," + send(4): 1,
		mails(2) + "," + send(6): 0,
	} {
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			var keys []string
			_, err := job.Loop(ctx, "mails", 0, func(ctx context.Context, i int) (int, bool, error) { return remind(ctx, i, 0, &keys) })
			return errors.Join(err, job.SetResult(ctx, len(keys)))
		})
		sqltest.Exec(t, s.Database(), fmt.Sprintf(`UPDATE jobs SET steps = '{"seed":"s","steps":[%s]}' WHERE id = %s`, entries, id))
		want[id] = remaining
	}
	s.start(t, false)
	for id, remaining := range want {
		sent, err := wait[int](t, s, id)
		require.NoError(t, err)
		assert.Equal(t, remaining, sent)
	}
}

func TestStep_RejectsTheNestedNameOfAnotherStep(t *testing.T) {
	for _, failure := range []error{nil, settle.Permanent(errDeclined)} {
		pay := func(ctx context.Context) (int, error) {
			return 0, errors.Join(errOf(job.Step(ctx, "authorize", constant(1))), failure)
		}
		r := runnerOf(t, func(ctx context.Context) error {
			_, _, err := job.Try(ctx, "card", pay)
			return errors.Join(err, job.Sleep(ctx, "pause", time.Hour), errOf(job.Step(ctx, "wallet", pay)))
		})
		r.Run()
		r.Advance(time.Hour)
		assert.ErrorIs(t, r.Run().Cause(), job.ErrDuplicateStep)
	}
}

// The function that came first would get the key of "send". The job fails even though the handler
// ignores the error.
func TestStep_RejectsANameThatConcurrentWorkRacesFor(t *testing.T) {
	var sent int
	send := inStep("send", func(context.Context) error { sent++; return nil })
	later := func(b branch) branch { return after(time.Second, b) }
	slow := func(name string, b branch) branch { return inStep(name, inTurn(b, after(time.Minute, returns(nil)))) }
	for name, work := range map[string]branch{
		"two loops":           inParallel(inLoop("a", send), later(inLoop("b", send))),
		"a step, then a loop": inParallel(send, later(inLoop("b", send))),
		"a loop, then a step": inParallel(inLoop("a", send), later(send)),
		"goroutines":          onGoroutines(slow("first", inLoop("a", send)), later(slow("second", inLoop("b", send)))),
	} {
		synctest.Test(t, func(t *testing.T) {
			sent = 0
			o := runnerOf(t, replaced(work, nil)).Run()
			assert.Equal(t, settle.ActionDeadLetter, o.Action(), name)
			assert.ErrorIs(t, o.Cause(), job.ErrDuplicateStep, name)
			assert.Equal(t, 1, sent, name)
		})
	}
}

// The first loop crashes in its step, and the other is the first to run afterwards.
func TestLoop_KeepsItsKeysWhenLoopsChangeOrder(t *testing.T) {
	loops := []string{"a", "b"}
	keys := map[string][]string{}
	r := runnerOf(t, func(ctx context.Context) (err error) {
		for _, name := range loops {
			sent := keys[name]
			_, err = job.Loop(ctx, name, 2, func(ctx context.Context, i int) (int, bool, error) { return remind(ctx, i, 0, &sent) })
			keys[name] = sent
		}
		return err
	})
	r.InterruptDuring("send")
	loops = []string{"b", "a"}
	require.Equal(t, settle.Ack(), r.Run())
	require.Len(t, keys["a"], 2)
	assert.Equal(t, keys["a"][0], keys["a"][1])
	assert.NotContains(t, keys["a"], keys["b"][0])
}
