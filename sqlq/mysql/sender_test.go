package mysql

import (
	"bytes"
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// trace holds the text of every statement of a pool, as the spans of a tracing driver do.
type trace struct {
	mu    sync.Mutex // guards texts
	texts []string
}

func (tr *trace) add(text string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.texts = append(tr.texts, text)
}

// assertLacks checks that no statement contains a secret, in any of the encodings of a literal.
func (tr *trace) assertLacks(t *testing.T, secret string) {
	forms := []string{secret, hex.EncodeToString([]byte(secret))}
	for offset := range 3 {
		forms = append(forms, base64.StdEncoding.EncodeToString([]byte(secret[offset:offset+6])))
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	require.NotEmpty(t, tr.texts)
	for _, text := range tr.texts {
		for _, form := range forms {
			if strings.Contains(text, form) {
				t.Errorf("a statement contains %q: %.200s", form, text)
			}
		}
	}
}

type tracingConn struct {
	nativeConn
	*trace
}

func (c *tracingConn) ExecContext(ctx context.Context, text string, args []driver.NamedValue) (driver.Result, error) {
	c.add(text)
	return c.nativeConn.ExecContext(ctx, text, args)
}

func (c *tracingConn) QueryContext(ctx context.Context, text string, args []driver.NamedValue) (driver.Rows, error) {
	c.add(text)
	return c.nativeConn.QueryContext(ctx, text, args)
}

func (tr *trace) wrap(t *testing.T, dsn string) *DB {
	return wrapThrough(t, dsn, Options{Logger: sqltest.Quiet}, func(c nativeConn) driver.Conn { return &tracingConn{c, tr} })
}

const secret = "4111111111111111"

func TestWrap_KeepsValuesOutOfTracedStatements(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, interpolate := range []string{"false", "true"} {
			h := newTestDB(t, s)
			var tr trace
			db := tr.wrap(t, with(h.dsn, "interpolateParams", interpolate))
			q := newQueue(t, db, leasedJobs())
			ctx := t.Context()
			message := func(body string) settle.Message {
				return settle.Message{Key: secret, Headers: settle.Headers{"card": secret + " é"}, Body: []byte(secret + body)}
			}
			unique := message("unique")
			unique.Unique.Key = secret
			require.NoError(t, q.Publish(ctx, message("alone")))
			require.NoError(t, q.Publish(ctx, message("\xff"), message(strings.Repeat("x", 2000)), unique, unique))

			// The transaction is traced, whichever pool the queue has.
			tx, err := db.SQL().BeginTx(ctx, nil)
			require.NoError(t, err)
			require.NoError(t, h.open(t, Options{}).Queue(leasedJobs()).In(tx).Publish(ctx, message("in a transaction")))
			require.NoError(t, tx.Commit())

			page, err := q.Jobs(ctx, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobReady, Text: secret}, Timeout: deadline})
			require.NoError(t, err)
			assert.Len(t, page.Jobs, 5)

			c := sqltest.Open(t, q, settle.Registration{Prefetch: 4})
			deliveries := sqltest.Receive(t, c, 4)
			assert.Equal(t, secret+"\xff", string(deliveries[1].Body))
			assert.Equal(t, secret+" é", deliveries[1].Headers["card"])
			failed := retry
			failed.Cause = errors.New(secret)
			require.NoError(t, sqltest.Settle(c, deliveries[0], failed))
			require.NoError(t, errors.Join(sqltest.SettleAll(c, failed, deliveries[1:]...)...))
			require.NoError(t, c.Close(ctx))

			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				HandleTx(rt, q, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome {
					return settle.Drop(errors.New(secret))
				}, settle.Options{Workers: 1})
			})
			sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs WHERE processed_at IS NULL")
			require.NoError(t, stop())
			tr.assertLacks(t, secret)
		}
	})
}

func TestWrap_BindsValuesUnchangedInEveryCharacterSet(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		owner := h.open(t, Options{})
		newQueue(t, owner, leasedJobs())
		body := bytes.Repeat([]byte("\x00\xff'\\"), 50_000)
		for _, charset := range []string{"utf8mb4", "utf8", "latin1"} {
			sqltest.Exec(t, &owner.db, "DELETE FROM jobs")
			q := wrapTraced(t, with(h.dsn, "charset", charset), Options{}).Queue(leasedJobs())
			require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "é😀", Body: body, Unique: settle.Unique{Key: "é😀"}}), charset)
			assert.Equal(t, "é😀é😀", sqltest.One[string](t, &owner.db, "SELECT CONCAT(msg_key, unique_key) FROM jobs"), charset)
			assert.True(t, bytes.Equal(body, sqltest.One[[]byte](t, &owner.db, "SELECT payload FROM jobs")), charset)
		}
	})
}

// The server would close the connection, which looks like an outage and ends the caller's transaction.
func TestIn_RejectsAMessageOverMaxAllowedPacket(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	h := newTestDB(t, services.MariaDB)
	newQueue(t, h.open(t, Options{}), leasedJobs())
	for _, wrap := range []func(*testing.T, string, Options) *DB{wrapWith, wrapTraced} {
		db := wrap(t, h.dsn, Options{})
		body := make([]byte, sqltest.One[int](t, &db.db, "SELECT @@max_allowed_packet"))
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		err = db.Queue(leasedJobs()).In(tx).Publish(t.Context(), settle.Message{Body: body})
		assert.True(t, settle.IsPermanent(err), "%v", err)
		assert.ErrorContains(t, err, "max_allowed_packet")
		assert.NoError(t, tx.Commit())
	}
}
