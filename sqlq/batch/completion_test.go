package batch

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

type tenantKey struct{}

var errNoTenant = errors.New("no tenant")

// requireTenant copies the tenant from the context to a header.
func requireTenant(next settle.PublishFunc) settle.PublishFunc {
	return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
		if ctx.Value(tenantKey{}) == nil {
			return errNoTenant
		}
		for i := range msgs {
			msgs[i].Headers = settle.Headers{"tenant": ctx.Value(tenantKey{})}
		}
		return next(ctx, to, msgs)
	}
}

// wrapBody stands for compression or encryption, which must be applied exactly once.
func wrapBody(next settle.PublishFunc) settle.PublishFunc {
	return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
		for i := range msgs {
			msgs[i].Body = []byte("[" + string(msgs[i].Body) + "]")
		}
		return next(ctx, to, msgs)
	}
}

func TestCompletion_FinishesIfMiddlewareRequiresTheCreatorsContext(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		f.db.Middleware = []settle.PublishMiddleware{requireTenant, wrapBody}
		ctx := context.WithValue(t.Context(), tenantKey{}, "eu")
		b, err := f.Create(ctx, OnFailure(done, "never"), OnSuccess(done, "x"))
		require.NoError(t, err)
		require.NoError(t, b.Close(t.Context()))
		require.NoError(t, f.db.Commit(ctx, func(tx engine.Execer) error {
			b, err := f.CreateIn(ctx, tx, OnFinish(done, "x"))
			require.NoError(t, err)
			return b.CloseIn(ctx, tx)
		}))
		f.poll()
		require.Len(t, f.completions(), 2)
		for _, d := range f.completions() {
			assert.Equal(t, "eu", d.Headers["tenant"])
			assert.Equal(t, `["x"]`, string(d.Body))
			st, _ := Finished(d)
			assert.Equal(t, Succeeded, st.State)
		}

		_, err = f.Create(t.Context(), OnFinish(done, "x"))
		assert.NoError(t, err, "the context of the service may have a tenant")

		b, err = f.Create(ctx)
		require.NoError(t, err)
		id, err := member.Enqueue(ctx, b, "x")
		require.NoError(t, err)
		info, err := f.jobs.Get(ctx, id)
		require.NoError(t, err)
		assert.Equal(t, `["x"]`, string(info.Message.Body))
	})
}

// changing returns middleware that changes each message.
func changing(change func(context.Context, *settle.Message)) settle.PublishMiddleware {
	return func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			for i := range msgs {
				change(ctx, &msgs[i])
			}
			return next(ctx, to, msgs)
		}
	}
}

// completeAsTenant finishes an empty batch of the tenant eu, and returns its completion job.
func (f *fixture) completeAsTenant(middleware ...settle.PublishMiddleware) *settle.Delivery {
	f.db.Middleware = middleware
	b, err := f.Create(context.WithValue(f.t.Context(), tenantKey{}, "eu"), OnFinish(done, "x"))
	require.NoError(f.t, err)
	require.NoError(f.t, b.Close(f.t.Context()))
	f.poll()
	require.Len(f.t, f.completions(), 1)
	return f.completions()[0]
}

func TestCompletion_SignatureCoversTheStatusAndTheTenant(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		tenant := changing(func(ctx context.Context, m *settle.Message) {
			setHeader(m, "tenant", fmt.Sprint(ctx.Value(tenantKey{})))
		})
		sign := changing(func(_ context.Context, m *settle.Message) { setHeader(m, "signature", fmt.Sprint(m.Headers, m.Body)) })
		d := f.completeAsTenant(tenant, wrapBody, sign)
		assert.Equal(t, "eu", d.Headers["tenant"])
		assert.Equal(t, `["x"]`, string(d.Body))
		signature := d.Headers["signature"]
		delete(d.Headers, "signature")
		assert.Equal(t, fmt.Sprint(d.Headers, d.Body), signature)
	}, sqltest.SQLite)
}

func TestCompletion_KeepsABodyThatDependsOnTheContext(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		encrypt := changing(func(ctx context.Context, m *settle.Message) {
			m.Body = fmt.Appendf(nil, "%v:%s", ctx.Value(tenantKey{}), m.Body)
		})
		assert.Equal(t, `eu:"x"`, string(f.completeAsTenant(encrypt).Body))
	}, sqltest.SQLite)
}

// Older releases neither write nor read the prepared job, and apply their middleware at the finish.
func TestCompletion_WorksWithoutThePreparedJob(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := context.WithValue(t.Context(), tenantKey{}, "eu")
		for _, middleware := range []settle.PublishMiddleware{requireTenant, wrapBody} {
			f.db.Middleware = []settle.PublishMiddleware{middleware}
			b, err := f.Create(ctx, OnFinish(done, "x"))
			require.NoError(t, err)
			require.NoError(t, b.Close(ctx))
		}
		f.sql("UPDATE jobs_batches SET completions = replace(completions, 'prepared', 'ignored')")
		f.poll()
		var tenants []string
		for _, d := range f.completions() {
			assert.Equal(t, `["x"]`, string(d.Body))
			tenants = append(tenants, d.Headers.Get("tenant"))
		}
		assert.ElementsMatch(t, []string{"eu", ""}, tenants)
	})
}

// This is the recipe "Chain stages" of the manual.
func TestCompletion_AddsTheNextStageToAnOpenParent(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		f.consume(f.jobs, handle)
		flows := map[string]*Batch{}
		for _, how := range []string{"ok", "dead"} {
			flows[how] = f.open()
			stage, err := f.Create(ctx, Parent(flows[how]), OnFinish(done, "", job.To("next")))
			require.NoError(t, err)
			_, err = member.Enqueue(ctx, stage, how)
			require.NoError(t, err)
			require.NoError(t, stage.Close(ctx))
			f.await("the first stage", func() bool {
				f.poll()
				return f.status(flows[how]).Pending == 0
			})
			f.waits(flows[how])
		}
		f.start(func(rt *settle.Runtime) {
			f.testDB.handleTx(rt, sqlq.Jobs("jobs", "next"), func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
				st, _ := Finished(d)
				flow := f.Batch(st.Parent)
				if st.State == Succeeded {
					_, err := member.EnqueueMany(ctx, flow.In(tx), []string{"ok", "ok"})
					assert.NoError(t, err)
				}
				assert.NoError(t, flow.CloseIn(ctx, tx))
				return settle.Ack()
			}, options)
		})
		f.finishes(flows["ok"], Succeeded, Counts{Total: 3, Succeeded: 3}, "finish", "success")
		f.finishes(flows["dead"], Failed, Counts{Total: 1, FailedChildren: 1}, "finish", "failure")
	})
}

func TestCompletionJobs_ReturnsThoseThatStillExist(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		b := f.create(OnFinish(done, "here"), OnSuccess(done, "there", job.To("other")), OnFailure(done, "never"))
		require.NoError(t, errors.Join(b.Close(t.Context()), f.create(OnFinish(done, "of another batch")).Close(t.Context())))
		bodies := func() (all []string) {
			jobs, err := b.CompletionJobs(t.Context())
			require.NoError(t, err)
			for _, j := range jobs {
				all = append(all, string(j.Message.Body))
			}
			return all
		}
		assert.Empty(t, bodies())
		f.poll()
		assert.ElementsMatch(t, []string{`"here"`, `"there"`}, bodies())
		f.sql("DELETE FROM jobs WHERE queue = 'other'")
		assert.Equal(t, []string{`"here"`}, bodies())
	})
}
