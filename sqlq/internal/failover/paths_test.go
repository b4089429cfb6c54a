package failover

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// path is one way in which messages reach or leave a database.
type path struct {
	// send hands over the n-th message and returns the id under which it must arrive.
	send    func(ctx context.Context, n int64) (id int64, err error)
	arrived func() []int64
}

// lease is short enough that rows of a lost claim return within the time to resume.
const lease = 3 * time.Second

// paths creates the tables and starts all paths.
func (s *site) paths(t *testing.T) map[string]path {
	first := s.connect(t)
	sqltest.Create(t, first.Database(), jobs("any"))
	sqltest.Exec(t, first.Database(), "CREATE TABLE effects (path varchar(40), n bigint)")
	require.NoError(t, newOutbox(first).CreateTable(t.Context()))

	all := map[string]path{
		"consumer":               s.consumer(t),
		"HandleTx":               s.handleTx(t),
		"Publish":                s.publish(t),
		"PublishTx database/sql": s.publishSQLTx(t),
		"outbox Record":          s.record(t),
		"outbox Publisher":       s.outboxPublisher(t),
		"relay":                  s.relay(t),
		"inbox":                  s.inbox(t),
		"scheduler":              s.scheduler(t),
	}
	if s.server.isPostgres() {
		all["PublishTx pgx"] = s.publishPgxTx(t)
	}
	return all
}

func jobs(queue string) sqlq.Table {
	return sqltest.In(sqlq.Standard("jobs", queue), sqlq.Lease{For: lease})
}

func newOutbox(c client) *outbox.Box {
	return outbox.New(c, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
}

// message has a body that is valid both as bytes and as JSON.
func message(to string, n int64) settle.Message {
	return settle.Message{To: to, Body: strconv.AppendInt(nil, n, 10)}
}

func number(body []byte) int64 {
	n, _ := strconv.ParseInt(string(body), 10, 64)
	return n
}

// inQueue is a path whose messages end up in a queue of the jobs table.
func (s *site) inQueue(queue string, send func(context.Context, settle.Message) error) path {
	return path{
		send:    func(ctx context.Context, n int64) (int64, error) { return n, send(ctx, message(queue, n)) },
		arrived: func() []int64 { return s.numbers("SELECT payload FROM NAME.jobs WHERE queue = '" + queue + "'") },
	}
}

// feed inserts rows as the administrator, so that a consumer's input does not depend on a publisher.
func (s *site) feed(queue string) func(context.Context, int64) (int64, error) {
	return func(ctx context.Context, n int64) (int64, error) {
		_, err := s.admin.ExecContext(ctx, fmt.Sprintf("INSERT INTO %s.jobs (queue, payload) VALUES ('%s', '%d')", s.name, queue, n))
		return n, err
	}
}

func effect(path string, d *settle.Delivery) string {
	return fmt.Sprintf("INSERT INTO effects VALUES ('%s', %d)", path, number(d.Body))
}

func (s *site) effects(path string) func() []int64 {
	return func() []int64 { return s.numbers("SELECT n FROM NAME.effects WHERE path = '" + path + "'") }
}

// checkEffects checks that handlers with a transaction and the scheduler did nothing twice.
func (s *site) checkEffects(t *testing.T) {
	for name, all := range map[string][]int64{
		"HandleTx": s.effects("tx")(), "inbox": s.effects("inbox")(), "scheduler": s.inQueue("slots", nil).arrived(),
	} {
		slices.Sort(all)
		assert.NotEmpty(t, all, name)
		assert.Equal(t, slices.Compact(slices.Clone(all)), all, "%s has duplicates", name)
		if name == "scheduler" && len(all) > 0 {
			assert.Len(t, all, int(all[len(all)-1]-all[0])+1, "the scheduler skipped a second")
		}
	}
}

func sqlHandler(path string) func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome {
	return func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		if _, err := tx.ExecContext(ctx, effect(path, d)); err != nil {
			return settle.Retry(err)
		}
		return settle.Ack()
	}
}

// inSQLTx runs do in a transaction of the application on DB.SQL.
func inSQLTx(ctx context.Context, c client, do func(engine.Execer) error) error {
	tx, err := c.SQL().BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	ex := mysql.Tx(tx)
	if _, ok := c.(*postgres.DB); ok {
		ex = postgres.SQLTx(tx)
	}
	if err := do(ex); err != nil {
		return err
	}
	return tx.Commit()
}

// background runs a relay or a scheduler until the test ends.
func background(t *testing.T, run func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, run(ctx)) })
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
}

func (s *site) consumer(t *testing.T) path {
	q := engine.NewQueue(s.connect(t).Database(), jobs("consumer"))
	var mu sync.Mutex
	var handled []int64
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.StartTimeout = services.Patience(time.Minute)
		rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			mu.Lock()
			defer mu.Unlock()
			handled = append(handled, number(d.Body))
			return settle.Ack()
		}, settle.Options{Workers: 2})
	})
	return path{send: s.feed("consumer"), arrived: func() []int64 {
		// A message has arrived when it was handled and its ack was written.
		left := s.inQueue("consumer", nil).arrived()
		mu.Lock()
		defer mu.Unlock()
		return slices.DeleteFunc(slices.Clone(handled), func(n int64) bool { return slices.Contains(left, n) })
	}}
}

func (s *site) handleTx(t *testing.T) path {
	c := s.connect(t)
	table := sqltest.In(jobs("tx"), sqlq.RowLock{})
	o := settle.Options{Workers: 2}
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.StartTimeout = services.Patience(time.Minute)
		switch db := c.(type) {
		case *postgres.DB:
			postgres.HandleSQLTx(rt, db.Queue(table), sqlHandler("tx"), o)
		case *mysql.DB:
			mysql.HandleTx(rt, db.Queue(table), sqlHandler("tx"), o)
		}
	})
	return path{send: s.feed("tx"), arrived: s.effects("tx")}
}

func (s *site) publish(t *testing.T) path {
	q := engine.NewQueue(s.connect(t).Database(), jobs("publish"))
	return s.inQueue("publish", func(ctx context.Context, m settle.Message) error { return q.Publish(ctx, m) })
}

func (s *site) publishSQLTx(t *testing.T) path {
	c := s.connect(t)
	q := engine.NewQueue(c.Database(), jobs("sql"))
	return s.inQueue("sql", func(ctx context.Context, m settle.Message) error {
		return inSQLTx(ctx, c, func(tx engine.Execer) error {
			// On a pool from Open, recovery must not depend on which statement fails first.
			if !s.wrap {
				if _, err := tx.Exec(ctx, "INSERT INTO effects VALUES ('application', 0)"); err != nil {
					return err
				}
			}
			return q.PublishIn(ctx, tx, m)
		})
	})
}

func (s *site) publishPgxTx(t *testing.T) path {
	db := s.connect(t).(*postgres.DB)
	q := db.Queue(jobs("pgx"))
	return s.inQueue("pgx", func(ctx context.Context, m settle.Message) error {
		return pgx.BeginFunc(ctx, db.Pool(), func(tx pgx.Tx) error { return q.In(tx).Publish(ctx, m) })
	})
}

// The outbox paths end in the jobs table, where the relay publishes their records.

func (s *site) record(t *testing.T) path {
	c := s.connect(t)
	box := newOutbox(c)
	return s.inQueue("record", func(ctx context.Context, m settle.Message) error {
		return inSQLTx(ctx, c, func(tx engine.Execer) error { return box.Record(ctx, tx, m) })
	})
}

func (s *site) outboxPublisher(t *testing.T) path {
	p := newOutbox(s.connect(t)).Publisher()
	return s.inQueue("outbox", func(ctx context.Context, m settle.Message) error { return p.Publish(ctx, m) })
}

func (s *site) relay(t *testing.T) path {
	c := s.connect(t)
	box := newOutbox(c)
	relay := &outbox.Relay{
		Box: box, Publisher: engine.NewQueue(c.Database(), jobs("relay")), Done: outbox.OnConfirm,
		Lease: lease, StartTimeout: services.Patience(time.Minute),
	}
	background(t, relay.Run)
	return s.inQueue("relay", func(ctx context.Context, m settle.Message) error { return box.Publisher().Publish(ctx, m) })
}

func (s *site) inbox(t *testing.T) path {
	var db inbox.DB[*sql.Tx]
	switch c := s.connect(t).(type) {
	case *postgres.DB:
		db = c.WithSQLTx()
	case *mysql.DB:
		db = c
	}
	box := inbox.New(db, inbox.Options{Consumer: "failover", Logger: sqltest.Quiet})
	require.NoError(t, box.CreateTable(t.Context()))
	source := new(settlemem.Broker).Queue("inbox")
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.StartTimeout = services.Patience(time.Minute)
		box.Handle(rt, source, sqlHandler("inbox"), settle.Options{Workers: 2})
	})
	return path{arrived: s.effects("inbox"), send: func(ctx context.Context, n int64) (int64, error) {
		m := message("", n)
		m.ID = string(m.Body)
		return n, source.Publish(ctx, m)
	}}
}

// scheduler expects one message for each second.
func (s *site) scheduler(t *testing.T) path {
	c := s.connect(t)
	started := make(chan struct{})
	start := sync.OnceFunc(func() { close(started) })
	scheduler := &schedule.Scheduler{
		DB: c, Logger: sqltest.Quiet, StartTimeout: services.Patience(time.Minute),
		Entries: []schedule.Entry{{
			Name: "tick", When: schedule.Every(time.Second), Missed: schedule.MissedAll,
			To: engine.NewQueue(c.Database(), jobs("slots")),
			Message: func(at time.Time) settle.Message {
				if !hook.IsSampleTime(at) {
					start()
				}
				return message("", at.Unix())
			},
		}},
	}
	require.NoError(t, scheduler.CreateTable(t.Context()))
	background(t, scheduler.Run)
	return path{arrived: s.inQueue("slots", nil).arrived, send: func(ctx context.Context, _ int64) (int64, error) {
		select {
		case <-started:
			return time.Now().Unix() + 1, nil
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}}
}
