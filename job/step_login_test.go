package job_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// rotation is a database with its own user, whose password the test can change.
type rotation struct {
	database
	admin       *engine.Database // unaffected by the password
	line        *faults.Line
	setPassword func(password string)
}

func eachRotation(t *testing.T, test func(*testing.T, rotation)) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			sqltest.AllowFallbacks(t)
			table := sqlq.Jobs("jobs", "default")
			address := sqltest.NewDatabase(t, kind)
			admin := openTableAt(t, kind, address, table).Database()
			exec := func(format string, args ...any) { sqltest.Exec(t, admin, fmt.Sprintf(format, args...)) }
			exec("CREATE TABLE ledger (n integer)")
			r := rotation{admin: admin, line: faults.Proxy(t, address)}
			if kind == sqltest.Postgres {
				user := sqltest.One[string](t, admin, "SELECT current_schema()")
				exec("CREATE ROLE %s LOGIN SUPERUSER PASSWORD 'old'", user)
				t.Cleanup(func() { exec("DROP OWNED BY %[1]s CASCADE; DROP ROLE %[1]s", user) })
				r.setPassword = func(password string) { exec("ALTER ROLE %s PASSWORD '%s'", user, password) }
				u, err := url.Parse(r.line.URL())
				require.NoError(t, err)
				u.User = url.UserPassword(user, "old")
				address = u.String()
			} else {
				user := sqltest.One[string](t, admin, "SELECT DATABASE()")
				exec("CREATE USER %s IDENTIFIED BY 'old'", user)
				t.Cleanup(func() { exec("DROP USER %s", user) })
				exec("GRANT ALL ON %[1]s.* TO %[1]s", user)
				r.setPassword = func(password string) { exec("ALTER USER %s IDENTIFIED BY '%s'", user, password) }
				_, server, _ := strings.Cut(r.line.URL(), "@")
				address = user + ":old@" + server
			}
			r.database = openTableAt(t, kind, address, table)
			test(t, r)
		})
	}
}

// lockOut drops all connections, and makes the password stale.
func (r rotation) lockOut() {
	r.setPassword("new")
	r.line.Sever()
}

// Queue makes a rotation an app.DB.
func (r rotation) Queue(table sqlq.Table) *engine.Queue { return engine.NewQueue(r.Database(), table) }

// One job meets a stale password at each write that settle makes for its handler.
func TestSteps_WaitForAStalePassword(t *testing.T) {
	eachRotation(t, func(t *testing.T, r rotation) {
		a := app.New(r, app.Config{})
		queue := a.Queue("default", 1)
		require.NoError(t, a.Migrate(t.Context()))
		a.Runtime.Logger = sqltest.Quiet
		var restoring sync.WaitGroup
		defer restoring.Wait()
		passed := map[string]bool{}
		lockOutOnce := func(point string) {
			if passed[point] {
				return
			}
			passed[point] = true
			restoring.Wait()
			r.lockOut()
			restoring.Go(func() {
				<-time.After(200 * time.Millisecond)
				r.setPassword("old")
			})
		}
		var runs, charges atomic.Int32
		order.Work(a.Router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
			runs.Add(1)
			lockOutOnce("load")
			assert.NoError(t, errOf(job.Step(ctx, "charge", func(context.Context) (int32, error) {
				lockOutOnce("store")
				return charges.Add(1), nil
			})))
			lockOutOnce("sleep")
			assert.NoError(t, job.Sleep(ctx, "pause", 0))
			lockOutOnce("begin")
			assert.NoError(t, errOf(job.StepTx(ctx, r.DB, "book", book(1, func(context.Context) error {
				lockOutOnce("commit")
				return nil
			}))))
			lockOutOnce("ack")
			return errors.Join(job.SetProgress(ctx, 1, 1, ""), job.SetResult(ctx, 7))
		})
		runApp(t.Context(), t, a.Base)
		require.Eventually(t, func() bool { return a.Runtime.Ready() == nil }, sqltest.Deadline, 5*time.Millisecond)
		enqueue(t, queue, order, "")
		sqltest.Eventually(t, r.admin, 1, "SELECT count(*) FROM jobs WHERE result = '7' AND progress IS NOT NULL")
		assert.Equal(t, []int32{1, 1}, []int32{runs.Load(), charges.Load()})
		assert.Equal(t, 1, sqltest.One[int](t, r.admin, "SELECT count(*) FROM ledger"))
	})
}

func TestWait_ReturnsALoginError(t *testing.T) {
	eachRotation(t, func(t *testing.T, r rotation) {
		s := &shop{database: r.database}
		id := s.submit(t, nil)
		r.lockOut()
		_, err := wait[int](t, s, id)
		require.Error(t, err)
		assert.NotErrorIs(t, err, job.ErrNotFinished)
		assert.ErrorContains(t, err, "authentication failed")
	})
}
