package integration_test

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
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// slowServer delays each call, and records the most concurrent calls. Each would need a connection.
type slowServer struct {
	delay func(text string) time.Duration

	mu            sync.Mutex // guards the fields below
	running, peak int
}

func (s *slowServer) wait(ctx context.Context, text string) {
	s.add(1)
	defer s.add(-1)
	ctxtime.Sleep(ctx, s.delay(text))
}

func (s *slowServer) add(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running += n
	s.peak = max(s.peak, s.running)
}

func (s *slowServer) takePeak() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	peak := s.peak
	s.peak = s.running
	return peak
}

type slowPool struct {
	engine.DB
	server *slowServer
}

func (p slowPool) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	p.server.wait(ctx, text)
	return p.DB.Query(ctx, text, args...)
}

func (p slowPool) Batch(ctx context.Context, steps []engine.Step) error {
	p.server.wait(ctx, steps[len(steps)-1].SQL)
	return p.DB.Batch(ctx, steps)
}

func (p slowPool) Conn(ctx context.Context) (engine.Conn, error) {
	p.server.wait(ctx, "")
	return p.DB.Conn(ctx)
}

// runSlowApp runs an app whose calls pass through server, and returns once it is ready. Its handler is
// that of digest.
func runSlowApp(t *testing.T, db *engine.Database, server *slowServer, queues int, handle func(context.Context)) *app.App[*engine.Queue] {
	m := newAppDB(db)
	m.db.SessionsVary = db.SessionsVary
	m.db.DB = slowPool{db.DB, server}
	m.db.Durable = slowPool{db.Durable, server}
	a := app.New(m, app.Config{Logger: sqltest.Quiet, KeepDead: time.Hour})
	require.NoError(t, db.Migrate(logs.With(t.Context(), sqltest.Quiet), a.Migrations()...))
	for i := range queues {
		a.Queue(fmt.Sprint("q", i), 8)
	}
	a.Schedule("digest", schedule.Cron("0 7 1 1 *", "UTC"), a.EnqueueOnly("q0"), digest.Periodic(nil))
	digest.Work(a.Router, func(ctx context.Context, _ struct{}, _ *settle.Delivery) error {
		handle(ctx)
		return nil
	})
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { assert.NoError(t, a.Run(t.Context())) })
	require.Eventually(t, func() bool { return a.Runtime.Ready() == nil }, time.Minute, 10*time.Millisecond)
	return a
}

func TestHousekeeping_OfManyQueuesTakesTwoConnections(t *testing.T) {
	onEachServer(t, func(t *testing.T, db *engine.Database, _ *appDB) {
		server := &slowServer{delay: func(string) time.Duration { return time.Millisecond }} // no chore becomes late
		a := runSlowApp(t, db, server, 12, func(context.Context) {})
		polling, _ := countcache.Allow(t.Context())
		var scrape sync.WaitGroup
		for _, sub := range a.Runtime.Subscriptions() {
			scrape.Go(func() {
				_, err := sub.Depth(polling)
				assert.NoError(t, err)
			})
		}
		scrape.Wait()
		time.Sleep(31 * time.Second) // for reports and the checks for revived rows
		assert.Equal(t, 2, server.takePeak())
	})
}

// Queues whose sessions vary share no statement, and taking turns would need longer than Runtime.StartTimeout.
func TestHousekeeping_StartsInTimeOnASlowDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, sqltest.Postgres)
		db.SessionsVary = true
		server := &slowServer{delay: func(string) time.Duration { return 150 * time.Millisecond }}
		runSlowApp(t, db, server, 40, func(context.Context) {})
		assert.Greater(t, server.takePeak(), 2)
	})
}

func TestHousekeeping_HungPurgesDelayNoJobOrCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, sqltest.Postgres)
		for i := range 12 {
			require.NoError(t, sqltest.Create(t, db, sqlq.Jobs("jobs", fmt.Sprint("q", i))).Publish(t.Context(), settle.Message{}))
		}
		sqltest.Exec(t, db, "UPDATE jobs SET processed_at = '1999-01-01', final_state = 'succeeded'")
		var hung atomic.Int64
		server := &slowServer{delay: func(text string) time.Duration {
			if strings.Contains(text, "processed_at") && strings.Contains(text, "ORDER BY t.") && strings.Contains(text, "LIMIT 500") {
				hung.Add(1)
				return time.Hour
			}
			return time.Millisecond
		}}
		events := make(chan time.Time, 2)
		runSlowApp(t, db, server, 12, func(ctx context.Context) {
			events <- time.Now()
			<-ctx.Done()
			events <- time.Now()
		})
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 1, hung.Load())

		other := app.New(&appDB{db: db}, app.Config{}).EnqueueOnly("q0") // as another process
		began := time.Now()
		id, err := digest.Enqueue(t.Context(), other, struct{}{})
		require.NoError(t, err)
		assert.Less(t, (<-events).Sub(began), 600*time.Millisecond, "the start, on the fake clock")
		began = time.Now()
		require.NoError(t, other.Cancel(t.Context(), id))
		assert.Less(t, (<-events).Sub(began), 2*time.Second, "the cancellation, on the fake clock")
	})
}
