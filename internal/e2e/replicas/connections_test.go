package replicas

import (
	"context"
	"database/sql"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// A pool keeps an unused connection for at least 15 s, so the count at the end shows the peak. On the fake
// clock no poll is late, which would let it open another connection.
func TestStart_TenReplicasOpenFewConnections(t *testing.T) {
	for kind, listeners := range map[string]int{sqltest.Postgres: 10, sqltest.MySQL: 0, sqltest.MariaDB: 0} {
		t.Run(kind, func(t *testing.T) {
			sqltest.LongOnMariaDB.Declare(t, kind)
			synctest.Test(t, func(t *testing.T) {
				s := newDirectService(t, kind, -1)
				replicas := s.newReplicas(10)
				s.start(replicas, nil)
				s.awaitReady(replicas)
				began := time.Now()
				for n, r := range replicas {
					require.NoError(t, r.signUp(t.Context(), n))
					s.await("the job has run", func() bool { return s.handled.Load() > int64(n) })
				}
				require.Less(t, time.Since(began), 10*time.Second, "on the fake clock")
				open := s.sessions() + listeners
				t.Log(open, "connections")
				assert.LessOrEqual(t, open, 70)
			})
		})
	}
}

// traffic sends five requests per second to each replica.
type traffic struct {
	s         *service
	inFlight  int // the most requests per replica
	requests  sync.WaitGroup
	ended     chan struct{}
	stop      func() // closes ended
	begun     atomic.Int64
	committed atomic.Int64
}

func (s *service) newTraffic(inFlight int) *traffic {
	ended := make(chan struct{})
	return &traffic{s: s, inFlight: inFlight, ended: ended, stop: sync.OnceFunc(func() { close(ended) })}
}

// serve sends requests to r until stop is called or the test ends.
func (tr *traffic) serve(r *replica) {
	ctx := tr.s.t.Context()
	ticker := time.NewTicker(200 * time.Millisecond)
	for range tr.inFlight {
		tr.requests.Go(func() {
			for {
				select {
				case <-ticker.C:
					tr.request(ctx, r)
				case <-tr.ended:
					return
				case <-ctx.Done():
					return
				}
			}
		})
	}
}

func (tr *traffic) request(ctx context.Context, r *replica) {
	err := r.signUp(ctx, int(tr.begun.Add(1)))
	if err == nil {
		tr.committed.Add(1)
	} else if ctx.Err() == nil {
		tr.s.t.Errorf("an application transaction failed: %v", err)
	}
}

// awaitRequests waits until n more requests have begun.
func (tr *traffic) awaitRequests(n int64) {
	goal := tr.begun.Load() + n
	tr.s.await("requests begin", func() bool { return tr.begun.Load() >= goal })
}

// finish ends the traffic, and waits until its jobs have run.
func (tr *traffic) finish() {
	tr.stop()
	tr.requests.Wait()
	tr.s.await("all jobs have run", func() bool { return tr.s.handled.Load() >= tr.committed.Load() })
	tr.s.t.Log(tr.committed.Load(), "transactions,", tr.s.line.Connections(), "connections")
}

func TestStart_TenReplicasFitTheDefaultLimit(t *testing.T) {
	services.Extended(t)
	s := newService(t, sqltest.Postgres, defaultLimit)
	replicas := s.newReplicas(10)
	tr := s.newTraffic(50)
	s.start(replicas, nil)
	s.awaitReady(replicas)
	for _, r := range replicas {
		tr.serve(r)
	}
	tr.awaitRequests(100) // 2 s
	tr.finish()
}

func TestDefaultPools_FitATableLockDuringADeploy(t *testing.T) {
	services.Extended(t)
	t.Run(sqltest.Postgres, func(t *testing.T) {
		testTableLock(t, newService(t, sqltest.Postgres, defaultLimit), "pgx", "BEGIN; LOCK TABLE shop_jobs", "COMMIT")
	})
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			testTableLock(t, newService(t, kind, defaultMySQLLimit), "mysql", "LOCK TABLES shop_jobs WRITE", "UNLOCK TABLES")
		})
	}
}

// testTableLock holds a lock for 10 s, so that the pools grow as far as they may. One replica starts with the
// lock, and two start after that growth.
func testTableLock(t *testing.T, s *service, driver, lock, unlock string) {
	replicas := s.newReplicas(13)
	tr := s.newTraffic(50)
	s.start(replicas[:10], nil)
	s.awaitReady(replicas[:10])
	for _, r := range replicas[:10] {
		tr.serve(r)
	}

	owner, err := sql.Open(driver, s.ownerDSN)
	require.NoError(t, err)
	defer owner.Close()
	owner.SetMaxOpenConns(1)
	_, err = owner.ExecContext(t.Context(), lock)
	require.NoError(t, err)
	s.start(replicas[10:11], tr.serve)
	time.Sleep(7 * time.Second)
	s.start(replicas[11:], tr.serve)
	time.Sleep(3 * time.Second)
	t.Log(s.line.Connections(), "connections at the end of the lock")
	tr.stop() // on a slow machine, further requests would only add to the backlog
	_, err = owner.ExecContext(t.Context(), unlock)
	require.NoError(t, err)

	s.awaitReady(replicas)
	for _, r := range replicas[10:] { // they may have begun to serve after the traffic had stopped
		tr.request(t.Context(), r)
	}
	tr.finish()
}
