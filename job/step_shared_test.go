package job_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
)

const crowdSize = 40

// crowd is a set of running jobs. Each is in the function of a step, which returns on request.
type crowd struct {
	ids     []string
	finish  []chan struct{}
	results []chan error

	commits atomic.Int32  // the transactions since all functions began
	holds   atomic.Int32  // how many more transactions wait for release
	release chan struct{} // is closed once all functions have returned
	ended   sync.WaitGroup
}

func crowdResult(n int) string { return fmt.Sprintf(`é\"result-%d-`, n) }

func startCrowd(t *testing.T, s *shop) *crowd {
	c := &crowd{release: make(chan struct{})}
	var begun sync.WaitGroup
	begun.Add(crowdSize)
	c.ended.Add(crowdSize)
	for n := range crowdSize {
		finish := make(chan struct{})
		result := make(chan error, 1)
		c.finish = append(c.finish, finish)
		c.results = append(c.results, result)
		c.ids = append(c.ids, s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			assert.NoError(t, errOf(job.Step(ctx, "first", constant(n))))
			result <- errOf(job.Step(ctx, "second", func(context.Context) (string, error) {
				defer c.ended.Done()
				begun.Done()
				<-finish
				return crowdResult(n), nil
			}))
			<-t.Context().Done() // an idle worker would claim, which briefly locks running rows on MariaDB
			return nil
		}))
	}
	s.spyOnSteps(func([]engine.Step) {
		c.commits.Add(1)
		if c.holds.Add(-1) >= 0 {
			<-c.release
		}
	})
	s.workers = crowdSize
	s.start(t, false)
	begun.Wait()
	c.commits.Store(0)
	return c
}

// finishAll lets the functions return. The first jobs occupy the transactions that may run in
// parallel, so that the others form a group. In real time, a slow job can miss the group.
func (c *crowd) finishAll(t *testing.T, s *shop) {
	parallel := int32(2)
	if s.Database().OneWriter {
		parallel = 1
	}
	c.holds.Store(parallel)
	for _, finish := range c.finish[:parallel] {
		close(finish)
	}
	assert.Eventually(t, func() bool { return c.holds.Load() <= 0 }, sqltest.Deadline, time.Millisecond)
	for _, finish := range c.finish[parallel:] {
		close(finish)
	}
	c.ended.Wait()
	if s.fakeClock {
		synctest.Wait() // until each job has joined the group
	}
	close(c.release)
}

func (c *crowd) assertStored(t *testing.T, s *shop, n int) {
	if !assert.NoError(t, <-c.results[n]) {
		return
	}
	entries := s.storedSteps(t, c.ids[n]).Entries
	if assert.Len(t, entries, 2) {
		assert.Equal(t, fmt.Sprint(n), string(entries[0].Value))
		assert.JSONEq(t, fmt.Sprintf("%q", crowdResult(n)), string(entries[1].Value))
	}
}

func (c *crowd) assertOthersStored(t *testing.T, s *shop, except int) {
	for n := range crowdSize {
		if n != except {
			c.assertStored(t, s, n)
		}
	}
}

func TestSteps_ShareCommits(t *testing.T) {
	eachShop(t, 5*time.Minute, onFakeClock(func(t *testing.T, s *shop) {
		c := startCrowd(t, s)
		c.finishAll(t, s)
		c.assertOthersStored(t, s, -1)
		assert.Less(t, c.commits.Load(), int32(crowdSize/2))
	}))
}

func TestSteps_ShareNoCommitsIfSessionsVary(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		s.Database().SessionsVary = true
		c := startCrowd(t, s)
		c.finishAll(t, s)
		c.assertOthersStored(t, s, -1)
		assert.EqualValues(t, crowdSize, c.commits.Load())
	})
}

func TestSharedSteps_CheckEachFenceAndRevision(t *testing.T) {
	services.Extended(t)
	for name, change := range map[string]string{
		"claimed again": "attempt = attempt + 1",
		"reverted":      `steps = '{"rev":"AAAAAAAAAAAA","seed":"0123"}'`,
	} {
		t.Run(name, func(t *testing.T) {
			eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
				const lost = 20
				c := startCrowd(t, s)
				sqltest.Exec(t, s.Database(), "UPDATE jobs SET "+change+" WHERE id = "+c.ids[lost])
				c.finishAll(t, s)
				assert.ErrorIs(t, <-c.results[lost], settle.ErrLeaseLost)
				assert.Equal(t, -1, s.storedSteps(t, c.ids[lost]).Index("second"))
				c.assertOthersStored(t, s, lost)
			})
		})
	}
}

func TestSharedSteps_FailOnlyTheRejectedRow(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		const rejected = 20
		rule := "ALTER TABLE jobs ADD CONSTRAINT forbidden CHECK (steps NOT LIKE '%result-20-%')"
		if s.kind == sqltest.SQLite {
			rule = "CREATE TRIGGER rule BEFORE UPDATE ON jobs WHEN NEW.steps LIKE '%result-20-%' BEGIN SELECT RAISE(ABORT, 'forbidden'); END"
		}
		sqltest.Exec(t, s.Database(), rule)
		c := startCrowd(t, s)
		c.finishAll(t, s)
		assert.ErrorContains(t, <-c.results[rejected], "forbidden")
		c.assertOthersStored(t, s, rejected)
	})
}

func TestSharedSteps_SkipALockedRow(t *testing.T) {
	eachShop(t, 5*time.Minute, onFakeClock(func(t *testing.T, s *shop) {
		if s.kind == sqltest.SQLite {
			t.Skip("SQLite has no row locks")
		}
		const locked = 20
		c := startCrowd(t, s)
		tx, err := s.pool.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer tx.Rollback()
		require.NoError(t, errOf(tx.Exec("SELECT 1 FROM jobs WHERE id = "+c.ids[locked]+" FOR UPDATE")))
		c.finishAll(t, s)
		c.assertOthersStored(t, s, locked)
		assert.Less(t, c.commits.Load(), int32(crowdSize*3/4), "the others still share their commit")
		assert.Empty(t, c.results[locked])
		require.NoError(t, tx.Rollback())
		c.assertStored(t, s, locked)
	}))
}

func TestSharedSteps_DoNotWaitForTheTriggerOfOneRow(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		const blocked = 20
		const body = "BEGIN IF NEW.steps LIKE '%result-20-%' THEN UPDATE ledger SET n = n + 1; END IF; END"
		switch s.kind {
		case sqltest.SQLite:
			t.Skip("SQLite has no row locks")
		case sqltest.Postgres:
			sqltest.Exec(t, s.Database(), "CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$"+strings.Replace(body, "IF;", "IF; RETURN NULL;", 1)+"$$")
			sqltest.Exec(t, s.Database(), "CREATE TRIGGER audit AFTER UPDATE ON jobs FOR EACH ROW EXECUTE FUNCTION audit()")
		default:
			require.NoError(t, errOf(s.pool.Exec("CREATE TRIGGER audit AFTER UPDATE ON jobs FOR EACH ROW "+body)))
		}
		sqltest.Exec(t, s.Database(), "INSERT INTO ledger VALUES (0)")
		c := startCrowd(t, s)
		tx, err := s.pool.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer tx.Rollback()
		require.NoError(t, errOf(tx.Exec("UPDATE ledger SET n = 1")))
		c.finishAll(t, s)
		c.assertOthersStored(t, s, blocked)
		require.NoError(t, tx.Rollback())
		c.assertStored(t, s, blocked)
	})
}

// lostReplies is a pool whose transactions commit, and then report an unknown result.
type lostReplies struct {
	engine.DB
	left *atomic.Int32 // how many more replies are lost
}

func (d lostReplies) Batch(ctx context.Context, statements []engine.Step) error {
	err := d.DB.Batch(ctx, statements)
	if err == nil && d.left.Add(-1) >= 0 {
		return engine.Unsure(errOutage)
	}
	return err
}

func TestSharedSteps_ResolveALostReply(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		if s.kind == sqltest.SQLite {
			t.Skip("SQLite has no connection to lose")
		}
		var left atomic.Int32
		s.Database().Durable = lostReplies{s.Database().Durable, &left}
		c := startCrowd(t, s)
		left.Store(8)
		c.finishAll(t, s)
		c.assertOthersStored(t, s, -1)
	})
}
