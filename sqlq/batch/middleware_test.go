package batch

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// around returns middleware that lets call decide when to publish.
func around(call func(ctx context.Context, msgs []settle.Message, publish func() error) error) settle.PublishMiddleware {
	return func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			return call(ctx, msgs, func() error { return next(ctx, to, msgs) })
		}
	}
}

// retrying returns middleware that retries a failure until stop returns true.
func retrying(stop func(context.Context, error) bool) settle.PublishMiddleware {
	return around(func(ctx context.Context, _ []settle.Message, publish func() error) error {
		for {
			if err := publish(); err == nil || stop(ctx, err) {
				return err
			}
		}
	})
}

// logSuccesses returns middleware that appends the body of each published message to log. It
// hides errors from earlier middleware.
func logSuccesses(log *[]string) settle.PublishMiddleware {
	return around(func(_ context.Context, msgs []settle.Message, publish func() error) error {
		for i, err := range settle.PublishErrors(publish(), len(msgs)) {
			if err == nil {
				*log = append(*log, string(msgs[i].Body))
			}
		}
		return nil
	})
}

var (
	retryAlways = retrying(func(context.Context, error) bool { return false })
	copyTenant  = changing(func(ctx context.Context, m *settle.Message) {
		if tenant := ctx.Value(tenantKey{}); tenant != nil {
			setHeader(m, "tenant", tenant)
		}
	})
)

func TestMiddleware_SeesSuccessOnlyForEnqueuedJobs(t *testing.T) {
	for name, between := range map[string]settle.PublishMiddleware{
		"no retries":                     copyTenant,
		"retries without end":            retryAlways,
		"retries until the context ends": retrying(func(ctx context.Context, _ error) bool { return ctx.Err() != nil }),
		"retries of temporary errors":    retrying(func(_ context.Context, err error) bool { return settle.IsPermanent(err) }),
	} {
		t.Run(name, func(t *testing.T) {
			each(t, func(t *testing.T, f *fixture) {
				var outer, inner []string
				f.db.Middleware = []settle.PublishMiddleware{logSuccesses(&outer), between, copyTenant, logSuccesses(&inner)}
				ctx := context.WithValue(t.Context(), tenantKey{}, "eu")
				b, err := f.Create(ctx, OnSuccess(done, "invoice"), OnFailure(done, "refund"))
				require.NoError(t, err)
				require.NoError(t, b.Close(t.Context()))
				f.poll()
				assert.Equal(t, []string{`"invoice"`}, outer)
				assert.Equal(t, []string{`"invoice"`}, inner)
				require.Len(t, f.completions(), 1)
				assert.Equal(t, "eu", f.completions()[0].Headers["tenant"])
			}, sqltest.SQLite)
		})
	}
}

func TestMiddleware_RecognizesTheDryRun(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		var dryRuns []bool
		f.completeAsTenant(around(func(ctx context.Context, _ []settle.Message, publish func() error) error {
			dry := settle.IsDryRun(ctx)
			dryRuns = append(dryRuns, dry)
			assert.NoError(t, ctx.Err())
			err := publish()
			assert.Equal(t, dry, settle.IsPermanent(err))
			assert.Equal(t, dry, errors.Is(err, context.Canceled))
			assert.Equal(t, dry, ctx.Err() != nil)
			return err
		}))
		assert.Equal(t, []bool{true, false}, dryRuns)
	}, sqltest.SQLite)
}

func TestMiddleware_RetriesARealFailureInTheDryRun(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		calls := 0
		failsOnce := around(func(_ context.Context, _ []settle.Message, publish func() error) error {
			calls++
			if calls == 1 {
				return errors.New("the key server is unavailable")
			}
			return publish()
		})
		assert.Equal(t, "eu", f.completeAsTenant(retryAlways, failsOnce, copyTenant).Headers["tenant"])
	}, sqltest.SQLite)
}
