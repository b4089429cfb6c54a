package consume

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

var errGone = errors.New("nobody answers")

// gone is a runner whose server is away.
type gone struct{ runner }

func (gone) run(context.Context, func(driver.Execer) error) error { return errGone }

// A claim that took too long is told as one that waited for a lock only if the server answers at all.
func TestAClaimThatGotNoAnswer(t *testing.T) {
	s := newClaims(&core{queue: &Queue{DB: &Database{Dialect: silent{}}}, run: gone{}})
	_, err := s.isolate(t.Context(), 1, scope{}, ErrWaited)
	assert.Equal(t, errGone, err)
}

// timedHolder notes how long its claims may take.
type timedHolder struct {
	holder
	most []time.Duration
}

func (h *timedHolder) claim(ctx context.Context, _ int, _ scope) ([]*row, error) {
	h.most = append(h.most, ctx.Value(driver.TimeLimitKey{}).(time.Duration))
	return nil, nil
}

// Claims that got more time, as the server was slow, have the usual one again once it is not.
func TestClaimsHaveTheUsualTimeAgainAfterASlowServer(t *testing.T) {
	h := &timedHolder{}
	s := newClaims(&core{layout: &schema.Layout{}, quarantine: &quarantine{}, holder: h})
	s.slow.Store(2)
	for range 2 {
		_, err := s.claimOnce(t.Context(), 1)
		require.NoError(t, err)
	}
	assert.Equal(t, []time.Duration{4 * claimTime, claimTime}, h.most)
}
