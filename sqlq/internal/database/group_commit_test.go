package database

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// heldCommits runs calls whose transactions last until the test ends them.
type heldCommits struct {
	groups  GroupCommit[string, int]
	started chan heldCommit
}

type heldCommit struct {
	parts []int
	end   chan error
}

func (h *heldCommits) run(ctx context.Context, parts []int) error {
	c := heldCommit{parts, make(chan error)}
	h.started <- c
	select {
	case err := <-c.end:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// call starts a call and returns when it has blocked.
func (h *heldCommits) call(ctx context.Context, part int) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := CommitInGroup(ctx, &h.groups, "queue", GroupCall[int]{
			Parallel: 1, Size: 1, MaxSize: 4,
			Alone:  func() error { return h.run(ctx, []int{part}) },
			Join:   func() int { return part },
			Commit: func(ctx context.Context, parts func() []int) error { return h.run(ctx, parts()) },
		})
		result <- err
	}()
	synctest.Wait()
	return result
}

func withHeldCommits(t *testing.T, test func(*testing.T, *heldCommits)) {
	synctest.Test(t, func(t *testing.T) { // fails if a goroutine is left
		h := &heldCommits{started: make(chan heldCommit, 10)}
		test(t, h)
		synctest.Wait()
		assert.Empty(t, h.started)
		assert.Empty(t, h.groups.lanes)
	})
}

func TestGroupCommit_GroupsCallsThatArriveDuringACommit(t *testing.T) {
	withHeldCommits(t, func(t *testing.T, h *heldCommits) {
		began := time.Now()
		first := h.call(t.Context(), 1)
		second := h.call(t.Context(), 2)
		third := h.call(t.Context(), 3)
		require.Len(t, h.started, 1)
		(<-h.started).end <- nil
		require.NoError(t, <-first)
		group := <-h.started
		assert.Equal(t, []int{2, 3}, group.parts)
		synctest.Wait()
		assert.Empty(t, second, "no result before the commit")
		failed := errors.New("failed")
		group.end <- failed
		assert.Equal(t, []error{failed, failed}, []error{<-second, <-third})
		assert.Zero(t, time.Since(began), "no call waited for a timer")
	})
}

func TestGroupCommit_CancelledCallerLeavesTheOthers(t *testing.T) {
	withHeldCommits(t, func(t *testing.T, h *heldCommits) {
		early, cancelEarly := context.WithCancel(t.Context())
		late, cancelLate := context.WithCancel(t.Context())
		h.call(t.Context(), 1)
		unsent := h.call(early, 2)
		sent := h.call(late, 3)
		stays := h.call(t.Context(), 4)
		cancelEarly()
		err := <-unsent
		assert.ErrorIs(t, err, context.Canceled)
		assert.False(t, driver.IsUnsure(err))

		(<-h.started).end <- nil
		group := <-h.started
		assert.Equal(t, []int{3, 4}, group.parts)
		cancelLate()
		err = <-sent
		assert.ErrorIs(t, err, context.Canceled)
		assert.ErrorIs(t, err, settle.ErrUnconfirmed)
		group.end <- nil
		assert.NoError(t, <-stays)
	})
}

func TestGroupCommit_EndsWhenAllCallersHaveLeft(t *testing.T) {
	withHeldCommits(t, func(t *testing.T, h *heldCommits) {
		h.call(t.Context(), 1)
		for _, started := range []bool{false, true} {
			ctx, cancel := context.WithCancel(t.Context())
			result := h.call(ctx, 2)
			if started {
				(<-h.started).end <- nil
				<-h.started
			}
			cancel()
			assert.Equal(t, started, driver.IsUnsure(<-result))
		}
	})
}

func TestGroupCommit_OvertakesAStalledCommit(t *testing.T) {
	withHeldCommits(t, func(t *testing.T, h *heldCommits) {
		began := time.Now()
		h.call(t.Context(), 1)
		stalled := <-h.started
		for part := 2; part <= 3; part++ {
			result := h.call(t.Context(), part)
			(<-h.started).end <- nil
			assert.NoError(t, <-result)
			assert.Equal(t, groupPatience, time.Since(began), "only the first call waits")
		}
		stalled.end <- nil
	})
}
