package consume

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// hearing is a bell of which only that is asked.
type hearing struct {
	Bell
	hears bool
}

func (h *hearing) Hears() bool { return h.hears }

// Looks are rare as long as others tell of what they put there. One that finds what nobody told of has them come often again for a while.
func TestLooksAreRareWhileOthersTell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &Database{Poll: 500 * time.Millisecond}
		bell := &hearing{hears: true}
		shared := &Shared{Bell: bell}
		assert.Equal(t, db.Poll, db.pollInterval(&Shared{}), "nobody tells")
		assert.Equal(t, notifiedPoll, db.pollInterval(shared))
		bell.hears = false
		assert.Equal(t, db.Poll, db.pollInterval(shared), "nobody listens")
		db.noteUnannounced(shared)
		bell.hears = true
		assert.Equal(t, notifiedPoll, db.pollInterval(shared), "what is found while nobody listens says nothing of others")
		db.noteUnannounced(shared)
		assert.Equal(t, db.Poll, db.pollInterval(shared))
		time.Sleep(fastPollWindow)
		assert.Equal(t, notifiedPoll, db.pollInterval(shared))
		db.Poll = time.Hour
		assert.Equal(t, time.Hour, db.pollInterval(shared))
	})
}

// asked is a database that answers a round by a function.
type asked struct {
	driver.DB
	answer func(context.Context) error
}

func (a asked) Query(ctx context.Context, _ string, _ ...any) (driver.Rows, error) {
	return nil, a.answer(ctx)
}

// silent is a dialect whose errors are no answers.
type silent struct{ schema.Dialect }

func (silent) Answer(error) (schema.Answer, string) { return schema.Away, "" }

func roundOf(poll time.Duration, n int, answer func(context.Context) error) *tablePoller {
	r := &tablePoller{db: &Database{DB: asked{answer: answer}, Dialect: silent{}, Poll: poll}, shared: &Shared{}, ask: &schema.Statement{}, consumers: make(map[*consumer]bool)}
	for range n {
		c := &core{queue: &Queue{}}
		r.consumers[&consumer{session: &session{settler: &settler{core: c}}, sleeper: newSleeper()}] = true
	}
	return r
}

// If a server is too slow for one look for all, each queue looks by itself; if there is none, one finds that out.
func TestWhoLooksIfARoundHasNoAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for want, answer := range map[int]func(context.Context) error{
			3: func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
			1: func(context.Context) error { return errors.New("away") },
		} {
			r := roundOf(time.Second, 3, answer)
			assert.Len(t, r.dueConsumers(r.idle(), 0, schema.HoldGroup), want)
		}
	})
}

// A look that spares the pool its ping may meet a dead connection. It is made again then, with the ping.
func TestALookWithoutAPingIsMadeAgain(t *testing.T) {
	for hears, want := range map[bool][]bool{true: {true, false}, false: {false}} {
		var spared []bool
		r := roundOf(time.Second, 1, func(ctx context.Context) error {
			spared = append(spared, driver.Repeated(ctx))
			return errors.New("away")
		})
		r.shared.Bell = &hearing{hears: hears}
		r.dueConsumers(r.idle(), 0, schema.HoldGroup)
		assert.Equal(t, want, spared, "others tell: %v", hears)
	}
}

// Between two looks there is a pause, however long they take. What may have been missed during one makes for another at once.
func TestTheRestOfARoundBeginsWithItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r *tablePoller
		var ended time.Time
		var rests []time.Duration
		r = roundOf(time.Second, 1, func(context.Context) error {
			if !ended.IsZero() {
				rests = append(rests, time.Since(ended))
			}
			time.Sleep(1300 * time.Millisecond)
			if len(rests) == 2 {
				r.shared.Missed()
			}
			ended = time.Now()
			return errors.New("away")
		})
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		defer cancel()
		r.run(ctx)
		for i, rest := range rests[:3] {
			assert.Equal(t, i == 2, rest == 0, "%d: %v", i, rest)
			assert.True(t, i == 2 || rest >= r.db.Poll/2, "%d: %v", i, rest)
		}
	})
}

// A session that no round looks for hears by itself that something may have been missed.
func TestWhoLooksAloneHearsOfWhatWasMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared := &Shared{}
		s := newSleeper()
		began := time.Now()
		s.alone = true
		defer shared.join(schema.QueueKey{Table: "t"}, s)()
		time.AfterFunc(time.Second, shared.Missed)
		_, err := s.sleep(t.Context(), nil, began.Add(time.Hour))
		assert.NoError(t, err)
		assert.Equal(t, time.Second, time.Since(began))
	})
}
