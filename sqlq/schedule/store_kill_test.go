package schedule

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

const storeVictimRole = "store victim"

// serveUntilKilled serves a store. Now and then it kills itself during or just after a transaction, which a kill
// at a random time would rarely hit.
func serveUntilKilled(args []string) error {
	db, err := openStoreDB(args[0], &sqltest.ClockLine{DSN: args[1]})
	if err != nil {
		return err
	}
	self, err := os.FindProcess(os.Getpid())
	if err != nil {
		return err
	}
	to := hookedQueue{storeQueue(db), func(_ []settle.Message, publish func() error) error {
		if rand.N(15) == 0 {
			time.AfterFunc(rand.N(5*time.Millisecond), func() { _ = self.Kill() })
		}
		return publish()
	}}
	return (&Store{DB: db, To: to}).Serve(context.Background(), func(error) {})
}

// The test lasts for SETTLE_STORE_KILLS, such as 10m. The default is 5 s. If SETTLE_RELEASED_STORE is the
// path of this package's tests as built from a release, one of the three processes runs that program.
func TestStore_KilledProcessesEnqueueEachInstantOnce(t *testing.T) {
	services.Extended(t)
	length := 5 * time.Second
	if text := os.Getenv("SETTLE_STORE_KILLS"); text != "" {
		var err error
		length, err = time.ParseDuration(text)
		require.NoError(t, err, "SETTLE_STORE_KILLS must be a duration, such as 10m")
	}
	programs := []string{cmp.Or(os.Getenv("SETTLE_RELEASED_STORE"), os.Args[0]), os.Args[0], os.Args[0]}
	eachStoreKind(t, func(t *testing.T, kind string) {
		dsn := sqltest.NewDatabase(t, kind)
		p := newStoreProcess(t, kind, &sqltest.ClockLine{DSN: dsn}).migrate()
		var schedules []Stored
		for i := range 40 {
			name := fmt.Sprint("customer/", i)
			p.put(name, Every(time.Second+time.Duration(i%20)*37*time.Millisecond), MissedAll)
			schedules = append(schedules, p.get(name))
		}

		end := time.Now().Add(length)
		var kills atomic.Int64
		var slots sync.WaitGroup
		for _, program := range programs {
			slots.Go(func() {
				for time.Now().Before(end) {
					victim := sqltest.SpawnFrom(t, program, storeVictimRole, kind, dsn)
					killer := time.AfterFunc(rand.N(6*time.Second), func() { _ = victim.Signal(os.Kill) })
					assert.EqualError(t, victim.Wait(), "signal: killed")
					killer.Stop()
					kills.Add(1)
					assert.NoError(t, p.Put(t.Context(), schedules[rand.N(len(schedules))]), "a put of the same schedule")
				}
			})
		}
		slots.Wait()
		byVictims := len(p.jobsAfter(0))

		stop := serveStore(t, p.Store)
		for _, s := range schedules {
			require.Eventually(t, func() bool { return p.get(s.Name).Next.After(end) }, sqltest.Deadline, 20*time.Millisecond)
		}
		stop()
		instants := make(map[string][]time.Time)
		for _, j := range p.jobsAfter(0) {
			instants[j.schedule] = append(instants[j.schedule], j.instant)
		}
		for _, s := range schedules {
			var want []time.Time
			for at, next := s.Next, p.get(s.Name).Next; at.Before(next); at = s.When.Next(at) {
				want = append(want, at)
			}
			require.Equal(t, want, instants[s.Name], s.Name)
		}
		t.Logf("%d processes were killed in %v, and had enqueued %d of %d jobs", kills.Load(), length, byVictims, len(p.jobsAfter(0)))
	}, sqltest.Postgres, sqltest.MySQL)
}
