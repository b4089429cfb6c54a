package engine

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
)

var errGone = errors.New("nobody answers")

// gone is a runner whose server is away.
type gone struct{ runner }

func (gone) run(context.Context, func(Execer) error) error { return errGone }

// A claim that took too long is told as one that waited for a lock only if the server answers at all.
func TestAClaimThatGotNoAnswer(t *testing.T) {
	s := newClaims(&core{queue: &Queue{db: &Database{Dialect: silent{}}}, run: gone{}})
	_, err := s.isolate(t.Context(), 1, scope{}, ErrWaited)
	assert.Equal(t, errGone, err)
}
