package consume

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

var errGone = errors.New("nobody answers")

// unreachableRunner is a runner whose server does not respond.
type unreachableRunner struct{ runner }

func (unreachableRunner) run(context.Context, func(driver.Execer) error) error { return errGone }

func TestClaim_TimeoutOnUnreachableServerIsNoLockWait(t *testing.T) {
	s := newClaims(&core{queue: &Queue{DB: &database.Database{Dialect: noReplyDialect{}}}, run: unreachableRunner{}})
	_, err := s.isolate(t.Context(), 1, scope{}, database.ErrWaited)
	assert.Equal(t, errGone, err)
}

// timedHolder records the time limit of each claim.
type timedHolder struct {
	holder
	most []time.Duration
}

func (h *timedHolder) claim(ctx context.Context, _ int, _ scope) ([]*row, error) {
	h.most = append(h.most, ctx.Value(driver.TimeLimitKey{}).(time.Duration))
	return nil, nil
}

func TestClaim_TimeLimitResetsAfterSlowServer(t *testing.T) {
	h := &timedHolder{}
	s := newClaims(&core{layout: &schema.Layout{}, quarantine: &quarantine{}, holder: h})
	s.slow.Store(2)
	for range 2 {
		_, err := s.claimOnce(t.Context(), 1)
		require.NoError(t, err)
	}
	assert.Equal(t, []time.Duration{4 * claimTime, claimTime}, h.most)
}
