package batch

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

type publishFunc = func(context.Context, ...settle.Message) error

// onError returns middleware that passes the messages of a failed call to spare, with the destination
// "spare" and a context that does not end.
func onError(spare publishFunc) settle.PublishMiddleware {
	return around(func(ctx context.Context, msgs []settle.Message, publish func() error) error {
		if publish() == nil {
			return nil
		}
		msgs = slices.Clone(msgs)
		for i := range msgs {
			msgs[i].To = "spare"
		}
		return spare(context.WithoutCancel(ctx), msgs...)
	})
}

// onlyForWork limits middleware to the queue of the batches, so that it does not see its own publishes.
func onlyForWork(middleware settle.PublishMiddleware) settle.PublishMiddleware {
	return func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			if to.Queue != "jobs/work" {
				return next(ctx, to, msgs)
			}
			return middleware(next)(ctx, to, msgs)
		}
	}
}

func (f *fixture) count(rows string) int {
	return sqltest.One[int](f.t, f.db, "SELECT count(*) FROM "+rows)
}

func TestDryRun_FallbackStoresNoCompletionJob(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		box := outbox.New(f.queue("spare"), outbox.Standard("outbox"), outbox.Options{Logger: silent})
		require.NoError(t, box.CreateTable(t.Context()))
		inTx := func(in func(engine.Execer) settle.Publisher) publishFunc {
			return func(ctx context.Context, msgs ...settle.Message) error {
				return f.db.Commit(ctx, func(tx engine.Execer) error { return in(tx).Publish(ctx, msgs...) })
			}
		}
		other, err := openDatabase(f.kind, f.url) // it has no middleware
		require.NoError(t, err)
		defer other.close()
		inMemory := 0
		memory := &settlemem.Broker{FailPublish: func(string, settle.Message) error {
			inMemory++
			return nil
		}}
		for name, spare := range map[string]publishFunc{
			"queue":              f.queue("spare").Publish,
			"transaction":        inTx(func(tx engine.Execer) settle.Publisher { return f.queue("spare").PublisherIn(tx) }),
			"another database":   engine.NewQueue(other.Database, f.queue("spare").Table()).Publish,
			"outbox":             box.Publisher().Publish,
			"outbox transaction": inTx(box.In),
			"batch":              f.open().Publish,
			"memory":             memory.Queue("spare").Publish,
		} {
			stored := func() int { return f.count("jobs") + f.count("outbox") + inMemory }
			before := stored()
			f.db.Middleware = []settle.PublishMiddleware{onError(spare)}
			_, err := f.Create(t.Context(), OnSuccess(done, "invoice"), OnFailure(done, "refund"))
			require.NoError(t, err, name)
			assert.Equal(t, before, stored(), name)
		}
	}, sqltest.SQLite)
}

func TestDryRun_RecognizesChangedCompletionJobs(t *testing.T) {
	rename := changing(func(_ context.Context, m *settle.Message) { m.Type = "v2." + m.Type })
	for name, c := range map[string]struct {
		before, after settle.PublishMiddleware // around the fallback
		copy          func(settle.Message) settle.Message
	}{
		"renamed earlier": {rename, copyTenant, func(m settle.Message) settle.Message { return m }},
		"renamed later":   {copyTenant, rename, func(m settle.Message) settle.Message { return m }},
		"another body": {copyTenant, wrapBody, func(m settle.Message) settle.Message {
			return settle.Message{To: m.To, Type: m.Type, Body: []byte("encrypted")}
		}},
		"only the body": {copyTenant, wrapBody, func(m settle.Message) settle.Message {
			return settle.Message{To: m.To, Body: m.Body}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			each(t, func(t *testing.T, f *fixture) {
				fallback := onError(func(ctx context.Context, msgs ...settle.Message) error {
					return f.queue("spare").Publish(ctx, c.copy(msgs[0]))
				})
				assert.Equal(t, "eu", f.completeAsTenant(c.before, fallback, c.after).Headers["tenant"])
				assert.Equal(t, 1, f.count("jobs"))
			}, sqltest.SQLite)
		})
	}
}

func TestDryRun_MirrorGetsOnlyTheRealCompletionJob(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		mirrored := 0
		mirror := &settlemem.Broker{FailPublish: func(string, settle.Message) error {
			mirrored++
			return nil
		}}
		mirrorFirst := around(func(ctx context.Context, msgs []settle.Message, publish func() error) error {
			if err := mirror.Queue("done").Publish(ctx, msgs...); err != nil {
				return err
			}
			return publish()
		})
		assert.Equal(t, "eu", f.completeAsTenant(mirrorFirst, copyTenant).Headers["tenant"])
		assert.Equal(t, 1, mirrored)
	}, sqltest.SQLite)
}

func TestDryRun_PublishesUnrelatedMessages(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		audit := onError(func(ctx context.Context, msgs ...settle.Message) error {
			events := []settle.Message{{Type: "audit", Body: msgs[0].Body}, {Body: []byte("publishing failed")}}
			assert.NoError(t, f.queue("audit").Publish(ctx, events...))
			mixed := f.queue("audit").Publish(ctx, events[0], msgs[0])
			assert.ErrorContains(t, mixed, "settle.IsDryRun")
			assert.True(t, settle.IsPermanent(mixed))
			return nil
		})
		f.db.Middleware = []settle.PublishMiddleware{onlyForWork(audit)}
		_, err := f.Create(t.Context(), OnFinish(done, "x"))
		require.NoError(t, err)
		assert.Equal(t, 2, f.count("jobs"))
	}, sqltest.SQLite)
}
