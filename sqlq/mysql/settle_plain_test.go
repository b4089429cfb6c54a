package mysql

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// settlementLog records whether each grouped settlement is "plain" or "joined" with a JSON_TABLE.
type settlementLog struct {
	engine.DB
	loseReply bool // of the next plain one

	mu    sync.Mutex // guards kinds and loseReply
	kinds []string
}

func (l *settlementLog) Batch(ctx context.Context, steps []engine.Step) error {
	err := l.DB.Batch(ctx, steps)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case len(steps) == 0 || !steps[0].ByID:
	case strings.Contains(steps[0].SQL, "JSON_TABLE"):
		l.kinds = append(l.kinds, "joined")
	case strings.Contains(steps[0].SQL, "ROW_COUNT"):
		l.kinds = append(l.kinds, "plain")
		if l.loseReply {
			l.loseReply = false
			return driver.Unsure(io.ErrUnexpectedEOF)
		}
	}
	return err
}

// plainGroup is a consumer that holds the jobs a, b and c.
type plainGroup struct {
	db  *DB
	q   *Queue
	c   settle.Consumer
	ds  []*settle.Delivery
	log *settlementLog
}

// withPlainGroup runs a test on both servers, with the pool of Open and with a wrapped one that lacks
// clientFoundRows. The setUp statements run before the consumer opens.
func withPlainGroup(t *testing.T, test func(t *testing.T, g plainGroup), setUp ...string) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for name, open := range map[string]func(*testing.T, string) *DB{
			"opened": func(t *testing.T, dsn string) *DB { return openDSN(t, dsn, Options{}) },
			"wrapped": func(t *testing.T, dsn string) *DB {
				return wrapWith(t, with(dsn, "innodb_lock_wait_timeout", "1"), Options{})
			},
		} {
			t.Run(name, func(t *testing.T) {
				sqltest.ExtendedOnMariaDB.Declare(t, string(s))
				g := plainGroup{db: open(t, newTestDB(t, s).dsn)}
				g.q = newQueue(t, g.db, sqltest.In(sqlq.Jobs("jobs", "main"), sqlq.Lease{For: time.Hour}))
				for _, statement := range setUp {
					sqltest.Exec(t, &g.db.db, statement)
				}
				sqltest.Publish(t, g.q, "a", "b", "c")
				g.c = sqltest.Open(t, g.q, settle.Registration{Workers: 3})
				g.log = &settlementLog{DB: g.db.db.DB}
				g.ds = append(sqltest.Receive(t, g.c, 1), sqltest.Receive(t, g.c, 2)...) // with two tokens
				require.Len(t, g.ds, 3)
				g.db.db.DB = g.log
				test(t, g)
			})
		}
	})
}

// column returns an expression's value in each row, with "-" for NULL.
func (g plainGroup) column(t *testing.T, expression string) string {
	return sqltest.One[string](t, &g.db.db, "SELECT GROUP_CONCAT(COALESCE("+expression+", '-') ORDER BY id SEPARATOR ' ') FROM jobs")
}

func TestPlainSettlement_WritesTheValuesOfEachRow(t *testing.T) {
	withPlainGroup(t, func(t *testing.T, g plainGroup) {
		batch := []settle.Settlement{
			{Delivery: g.ds[0], Verdict: settle.Verdict{Action: settle.ActionRetry, Delay: time.Hour, Cause: errors.New("it's")}},
			{Delivery: g.ds[1], Verdict: ack},
			{Delivery: g.ds[2], Verdict: settle.Verdict{Action: settle.ActionRetry, Delay: 3 * time.Hour, Cause: errors.New("größer")}},
		}
		g.c.Settle(t.Context(), batch)
		for _, one := range batch {
			require.NoError(t, one.Err)
		}
		assert.Equal(t, []string{"plain"}, g.log.kinds)
		assert.Equal(t, "- succeeded -", g.column(t, "final_state"))
		assert.Equal(t, "it's - größer", g.column(t, "cause"))
		assert.Equal(t, "1 - 3", g.column(t, "IF(processed_at IS NULL, ROUND(TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), retry_after) / 60), NULL)"))
		assert.Equal(t, "1 0 0", g.column(t, "history LIKE '%it''s%'"))
		assert.Equal(t, "- - -", g.column(t, "locked_until"))
	})
}

func TestPlainSettlement_LeavesAStolenLeaseAlone(t *testing.T) {
	for name, theft := range map[string]string{
		"token":   "UPDATE jobs SET locked_until = locked_until + INTERVAL 1 SECOND WHERE id = 2",
		"attempt": "UPDATE jobs SET attempt = attempt + 1 WHERE id = 2",
	} {
		t.Run(name, func(t *testing.T) {
			withPlainGroup(t, func(t *testing.T, g plainGroup) {
				sqltest.Exec(t, &g.db.db, theft)
				errs := sqltest.SettleAll(g.c, ack, g.ds...)
				assert.NoError(t, errs[0])
				assert.ErrorIs(t, errs[1], settle.ErrLeaseLost)
				assert.NoError(t, errs[2])
				assert.Equal(t, []string{"plain", "joined"}, g.log.kinds)
				assert.Equal(t, "succeeded - succeeded", g.column(t, "final_state"))
			})
		})
	}
}

func TestPlainSettlement_IsNotHeldUpByALockedRow(t *testing.T) {
	withPlainGroup(t, func(t *testing.T, g plainGroup) {
		tx, err := g.db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer tx.Rollback()
		require.NoError(t, tx.QueryRow("SELECT id FROM jobs WHERE id = 2 FOR UPDATE").Scan(new(int)))
		assert.Error(t, sqltest.SettleOnce(g.c, ack, g.ds...)[1])
		assert.Equal(t, "succeeded - succeeded", g.column(t, "final_state"))

		require.NoError(t, tx.Rollback())
		assert.NoError(t, sqltest.Settle(g.c, g.ds[1], ack))
		assert.Equal(t, "succeeded succeeded succeeded", g.column(t, "final_state"))
	})
}

// A server that scanned the small table instead would wait for the uncommitted row.
func TestPlainSettlement_DeletesItsRowsByID(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		q := newQueue(t, db, sqltest.LongLease())
		require.NoError(t, q.Publish(t.Context(), make([]settle.Message, 8)...))
		sqltest.Exec(t, &db.db, "ANALYZE TABLE jobs")
		c := sqltest.Open(t, q, settle.Registration{Workers: 8})
		ds := sqltest.Receive(t, c, 8)
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer tx.Rollback()
		require.NoError(t, q.In(tx).Publish(t.Context(), settle.Message{}))

		log := &settlementLog{DB: db.db.DB}
		db.db.DB = log
		assert.NoError(t, errors.Join(sqltest.SettleOnce(c, ack, ds...)...))
		assert.Equal(t, []string{"plain"}, log.kinds)
		assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT COUNT(*) FROM jobs"))
	})
}

func TestPlainSettlement_TakesAnyTextInAnyCollation(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := wrapWith(t, with(newTestDB(t, s).dsn, "collation", "utf8mb4_unicode_ci"), Options{})
		sqltest.Exec(t, &db.db, "CREATE TABLE own (id VARCHAR(20) CHARACTER SET latin1 PRIMARY KEY, body TEXT, leased DATETIME(6), why TEXT)")
		sqltest.Exec(t, &db.db, "INSERT INTO own (id, body) VALUES ('a', 'a'), ('b''s', 'b''s'), ('ü', 'ü')")
		q := db.Queue(sqlq.Table{Name: "own", ID: "id", Payload: "body", LockedUntil: "leased", Cause: "why"})
		c := sqltest.Open(t, q, settle.Registration{Workers: 3})
		var batch []settle.Settlement
		for _, d := range sqltest.Receive(t, c, 3) {
			batch = append(batch, settle.Settlement{Delivery: d, Verdict: settle.Verdict{Action: settle.ActionRetry, Cause: errors.New(string(d.Body))}})
		}
		log := &settlementLog{DB: db.db.DB}
		db.db.DB = log
		c.Settle(t.Context(), batch)
		assert.Equal(t, []string{"plain"}, log.kinds)
		assert.Equal(t, 3, sqltest.One[int](t, &db.db, "SELECT COUNT(*) FROM own WHERE why = body AND leased IS NULL"))
	})
}

func TestPlainSettlement_IsRecognizedAfterALostReply(t *testing.T) {
	withPlainGroup(t, func(t *testing.T, g plainGroup) {
		g.log.loseReply = true
		for _, err := range sqltest.SettleOnce(g.c, ack, g.ds...) {
			require.ErrorIs(t, err, io.ErrUnexpectedEOF)
		}
		written := g.column(t, "history")
		assert.NoError(t, errors.Join(sqltest.SettleAll(g.c, ack, g.ds...)...))
		assert.Equal(t, "succeeded succeeded succeeded", g.column(t, "final_state"))
		assert.Equal(t, written, g.column(t, "history"))
	})
}

func TestPlainSettlement_IsNotUsedWithATrigger(t *testing.T) {
	withPlainGroup(t, func(t *testing.T, g plainGroup) {
		assert.NoError(t, errors.Join(sqltest.SettleAll(g.c, ack, g.ds...)...))
		assert.Equal(t, []string{"joined"}, g.log.kinds)
	}, "CREATE TRIGGER noted AFTER UPDATE ON jobs FOR EACH ROW SET @noted = 1")
}
