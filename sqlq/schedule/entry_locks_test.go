package schedule

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestScheduler_ContinuesWhileATransactionHoldsUniqueKeys(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		s := &Scheduler{DB: p.db, Logger: sqltest.Quiet}
		tx, _ := p.begin()
		const held = 2 * maxConcurrent
		for i := range held + 1 {
			m := settle.Message{Body: []byte("{}"), Unique: settle.Unique{Key: fmt.Sprint("key", i)}}
			s.Entries = append(s.Entries, Entry{
				Name: m.Unique.Key, When: Every(100_000 * time.Hour), RunOnStart: true, To: p.queue, Message: func(time.Time) settle.Message { return m },
			})
			if i < held {
				require.NoError(t, p.queue.PublishIn(t.Context(), p.execer(tx), m))
			}
		}
		require.NoError(t, s.CreateTable(t.Context()))
		r, err := s.settings()
		require.NoError(t, err)
		r.report = func(error) {}
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { assert.NoError(t, r.run(ctx)) })
		defer running.Wait()
		defer cancel()

		p.awaitJobs(1)
		for _, entry := range r.entries[:held] {
			require.Eventually(t, func() bool {
				err := entry.failure.Load()
				return err != nil && lockFailure.MatchString((*err).Error())
			}, sqltest.Deadline, 10*time.Millisecond, "%s must not wait for its key", entry.Name)
		}
		require.NoError(t, tx.Rollback())
		p.awaitJobs(held + 1)
	}, serverKinds...)
}
