package simulation

import (
	"bytes"
	"context"
	"database/sql"
	"net"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

const (
	lateBody  = "the late job"
	lateLease = 20 * time.Second
)

// A suspension stops a process between the commit of its first claim of lateBody and the reply.
type suspension struct {
	used         atomic.Bool
	began, ended chan struct{}
	testEnded    <-chan struct{}
}

// hold blocks during the suspension.
func (s *suspension) hold() {
	if !s.used.Load() {
		return
	}
	select {
	case <-s.ended:
	case <-s.testEnded:
	}
}

// outlastLease waits for the suspension to begin, and then for the claim's lease to end.
func (s *suspension) outlastLease(t *testing.T) {
	select {
	case <-s.began:
	case <-time.After(time.Minute):
		require.FailNow(t, "the job was not claimed")
	}
	time.Sleep(lateLease + time.Second)
}

func (s *suspension) carry(c net.Conn) net.Conn { return &suspendedConn{Conn: c, of: s} }

var commitStatement = regexp.MustCompile(`\bCOMMIT\b`)

// A suspendedConn is a connection to PostgreSQL or MySQL that is subject to a suspension.
type suspendedConn struct {
	net.Conn
	of                 *suspension
	claimed, mysqlEnds atomic.Bool
}

func (c *suspendedConn) Write(request []byte) (int, error) {
	c.of.hold()
	c.mysqlEnds.Store(commitStatement.Match(request))
	return c.Conn.Write(request)
}

func (c *suspendedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if bytes.Contains(b[:n], []byte(lateBody)) {
		c.claimed.Store(true)
	}
	const postgresIdle = "Z\x00\x00\x00\x05I"
	committed := c.mysqlEnds.Load() || bytes.HasSuffix(b[:n], []byte(postgresIdle))
	if c.claimed.Load() && committed && !c.of.used.Swap(true) {
		close(c.of.began)
		c.of.hold()
	}
	return n, err
}

// A lateClaim has a queue, and a process whose claim of lateBody is suspended.
type lateClaim struct {
	suspension
	t         *testing.T
	queue     *engine.Queue // on a healthy connection
	suspended *engine.Queue
	handleTx  func(*settle.Runtime, settle.Handler, settle.Options) // consumes suspended

	mu       sync.Mutex // guards the fields below
	started  []string   // by the suspended process
	attempts []int
}

// eachLateClaim runs a test with a new table on PostgreSQL and on MySQL.
func eachLateClaim(t *testing.T, change func(*sqlq.Table), test func(*testing.T, *lateClaim)) {
	table := sqltest.In(sqlq.Standard("late", queueName), sqlq.Lease{For: lateLease})
	change(&table)
	newLateClaim := func(t *testing.T, healthy *engine.Database) *lateClaim {
		l := &lateClaim{t: t, queue: sqltest.Create(t, healthy, table)}
		l.began = make(chan struct{})
		l.ended = make(chan struct{})
		l.testEnded = t.Context().Done()
		return l
	}
	t.Run("postgres", func(t *testing.T) {
		d := newDatabase(t, lease)
		fakeclock.Test(t, func(t *testing.T) {
			clock := d.Start(t)
			l := newLateClaim(t, wrap(t, d.newConfig(clock, fakeclock.Fault{})).Database())
			config := d.newConfig(clock, fakeclock.Fault{})
			dial := config.ConnConfig.DialFunc
			config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
				conn, err := dial(ctx, network, address)
				return l.carry(conn), err
			}
			q := wrap(t, config).Queue(table)
			l.suspended = q.Queue
			l.handleTx = func(rt *settle.Runtime, h settle.Handler, o settle.Options) {
				postgres.HandleTx(rt, q, ignoreTx[pgx.Tx](h), o)
			}
			test(t, l)
		})
	})
	t.Run("mysql", func(t *testing.T) {
		d := newMySQL(t)
		fakeclock.Test(t, func(t *testing.T) {
			l := newLateClaim(t, d.open(t, fakeclock.Fault{}).Database())
			d.through = l.carry
			q := d.open(t, fakeclock.Fault{}).Queue(table)
			l.suspended = q.Queue
			l.handleTx = func(rt *settle.Runtime, h settle.Handler, o settle.Options) {
				mysql.HandleTx(rt, q, ignoreTx[*sql.Tx](h), o)
			}
			test(t, l)
		})
	})
}

func ignoreTx[T any](h settle.Handler) func(context.Context, T, *settle.Delivery) settle.Outcome {
	return func(ctx context.Context, _ T, d *settle.Delivery) settle.Outcome { return h(ctx, d) }
}

func (l *lateClaim) publish(key string, bodies ...string) {
	for _, body := range bodies {
		require.NoError(l.t, l.queue.Publish(l.t.Context(), settle.Message{Key: key, Body: []byte(body)}))
	}
}

// handle is the handler of the suspended process.
func (l *lateClaim) handle(_ context.Context, d *settle.Delivery) settle.Outcome {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.started = append(l.started, string(d.Body))
	l.attempts = append(l.attempts, d.Attempt)
	return settle.Ack()
}

func (l *lateClaim) awaitStart(body string) {
	require.Eventually(l.t, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return slices.Contains(l.started, body)
	}, time.Minute, time.Second, "%q has not started", body)
}

// takeOver claims lateBody in another process, and leaves the other jobs to the suspended one.
func (l *lateClaim) takeOver() (settle.Consumer, *settle.Delivery) {
	c := sqltest.Open(l.t, l.queue, settle.Registration{Workers: 1, Prefetch: 2})
	var others []*settle.Delivery
	d := sqltest.Receive(l.t, c, 1)[0]
	for string(d.Body) != lateBody {
		others = append(others, d)
		d = sqltest.Receive(l.t, c, 1)[0]
	}
	for _, other := range others {
		require.NoError(l.t, sqltest.Settle(c, other, sqltest.Release))
	}
	return c, d
}

// limitedSource is a queue whose key "limited" has reached a shared limit.
type limitedSource struct{ settle.Source }

func (s limitedSource) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	c, err := s.Source.Open(ctx, r)
	if err == nil {
		c.Traits().Exclude([]settle.Exclusion{{Values: []string{"limited"}}})
	}
	return c, err
}

// eachClaimPath runs a test for each way to claim a lease, once the lease of lateBody has ended.
func eachClaimPath(t *testing.T, test func(*testing.T, *lateClaim)) {
	for name, change := range map[string]func(*sqlq.Table){
		"plain":    func(*sqlq.Table) {},
		"limited":  func(*sqlq.Table) {},
		"HandleTx": func(*sqlq.Table) {},
		"fair":     func(table *sqlq.Table) { table.FairBy = "key" },
		"FIFO":     func(table *sqlq.Table) { table.FIFO = true },
		"ahead":    func(table *sqlq.Table) { table.ClaimAhead = 1 },
	} {
		t.Run(name, func(t *testing.T) {
			eachLateClaim(t, change, func(t *testing.T, l *lateClaim) {
				if name == "fair" { // so that a turn claims the late job
					l.publish("import", "a", "b", "c", "d", "e")
				}
				l.publish("tenant", lateBody)
				sqltest.Serve(t, func(rt *settle.Runtime) {
					options := settle.Options{Workers: 1}
					switch name {
					case "HandleTx":
						l.handleTx(rt, l.handle, options)
					case "limited":
						rt.Handle(limitedSource{l.suspended}, l.handle, options)
					default:
						rt.Handle(l.suspended, l.handle, options)
					}
				})
				l.outlastLease(t)
				test(t, l)
			})
		})
	}
}

func TestLateClaim_DoesNotStartAJobThatAnotherProcessHas(t *testing.T) {
	services.Extended(t)
	eachClaimPath(t, func(t *testing.T, l *lateClaim) {
		other, d := l.takeOver()
		close(l.ended)
		l.publish("next", "the next job")
		l.awaitStart("the next job")
		require.NoError(t, sqltest.Settle(other, d, sqltest.Ack))
		waitUntilEmpty(t, l.queue, time.Second)
		assert.NotContains(t, l.started, lateBody)
	})
}

func TestLateClaim_StartsTheFirstAttemptWithoutCompetitor(t *testing.T) {
	services.Extended(t)
	eachClaimPath(t, func(t *testing.T, l *lateClaim) {
		close(l.ended)
		l.awaitStart(lateBody)
		waitUntilEmpty(t, l.queue, time.Second)
		assert.Equal(t, 1, slices.Max(l.attempts))
	})
}

// The other process takes only the first row of the run.
func TestLateClaim_KeepsTheOrderOfARun(t *testing.T) {
	services.Extended(t)
	runs := func(table *sqlq.Table) {
		table.FIFO = true
		table.Runs = true
	}
	eachLateClaim(t, runs, func(t *testing.T, l *lateClaim) {
		l.publish("account", lateBody, "its successor")
		sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(l.suspended, l.handle, settle.Options{Workers: 2}) })
		l.outlastLease(t)
		other, d := l.takeOver()
		close(l.ended)
		l.publish("next", "the next job")
		l.awaitStart("the next job")
		assert.Equal(t, []string{"the next job"}, l.started)

		require.NoError(t, sqltest.Settle(other, d, sqltest.Ack))
		l.awaitStart("its successor")
		assert.Equal(t, []int{1, 1}, l.attempts)
	})
}

func TestLateClaim_SpendsNoAttemptIfItsRenewalFails(t *testing.T) {
	services.Extended(t)
	eachLateClaim(t, func(*sqlq.Table) {}, func(t *testing.T, l *lateClaim) {
		l.publish("", lateBody)
		sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(l.suspended, l.handle, settle.Options{Workers: 1}) })
		l.outlastLease(t)
		locker, err := l.queue.Database().DB.Conn(t.Context())
		require.NoError(t, err)
		defer locker.Close()
		tx, err := locker.Begin(t.Context(), engine.Step{SQL: "UPDATE late SET attempt = attempt"})
		require.NoError(t, err)
		close(l.ended)
		time.Sleep(5 * time.Second)
		assert.Empty(t, l.started)

		require.NoError(t, tx.Rollback(t.Context()))
		l.awaitStart(lateBody)
		assert.Equal(t, []int{1}, l.attempts)
	})
}

// Every claim and every renewal returns after the lease that it has written.
func TestLateClaim_ProgressesOnAServerSlowerThanTheLease(t *testing.T) {
	services.Extended(t)
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL} {
		t.Run(kind, func(t *testing.T) {
			sqltest.OnFakeClock(t, kind, sqltest.NewDatabase(t, kind), func(t *testing.T, connect func() *sqltest.ClockLine) {
				table := sqltest.In(sqlq.Standard("slow", queueName), sqlq.Lease{For: 2 * time.Second})
				q := sqltest.Create(t, openLine(t, connect()), table)
				line := connect()
				c := sqltest.Open(t, engine.NewQueue(openLine(t, line), table), settle.Registration{})
				sqltest.Publish(t, q, "a", "b", "c")
				line.DelayReplies(2500 * time.Millisecond)
				defer line.Restore()
				for _, want := range []string{"a", "b", "c"} {
					d := sqltest.Receive(t, c, 1)[0]
					assert.Equal(t, want, string(d.Body))
					assert.Equal(t, 1, d.Attempt)
					require.NoError(t, sqltest.Settle(c, d, sqltest.Ack))
				}
			})
		})
	}
}

// openLine returns the database of a line to PostgreSQL or MySQL.
func openLine(t *testing.T, line *sqltest.ClockLine) *engine.Database {
	var db interface {
		Database() *engine.Database
		Close() error
	}
	var err error
	if line.Pool != nil {
		db, err = postgres.Wrap(line.Pool, postgres.Options{})
	} else {
		db, err = mysql.Open(line.DSN, mysql.Options{})
	}
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db.Database()
}
