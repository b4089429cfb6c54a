package sqltest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/engine"
)

// oldRelease simulates a service of an earlier release by running that release's recorded SQL.
type oldRelease struct {
	db     *engine.Database
	text   string
	work   *upgradeWorkload
	acked  atomic.Int64
	failed atomic.Value // the last database error
}

// statement returns the named recorded statement and its arguments, adding those that all
// statements share.
func (p *oldRelease) statement(t testing.TB, name string, args map[string]any) (string, []any) {
	args["now"] = time.Now().UnixMicro()
	args["group"] = "main"
	text, values := Statement(t, p.text, name, args)
	return strings.ReplaceAll(text, " IN ?", " = ?"), values // one id
}

func (p *oldRelease) publish(ctx context.Context, t testing.TB, body string) error {
	text, args := p.statement(t, "publish", map[string]any{"delay": int64(0), "payload": []byte(body)})
	return p.retryTx(ctx, func(ex engine.Execer) error {
		_, err := ex.Exec(ctx, text, args...)
		return err
	})
}

// consume claims a row, if there is one, and settles it.
func (p *oldRelease) consume(ctx context.Context, t testing.TB) {
	var id, attempt int64
	var body []byte
	var token any
	text, args := p.statement(t, "claim", map[string]any{"lease": int64(time.Hour / time.Microsecond), "limit": int64(1)})
	err := p.retryTx(ctx, func(ex engine.Execer) error {
		id = 0
		rows, err := ex.Query(ctx, text, args...)
		if err != nil {
			return err
		}
		if rows.Next() {
			columns := []any{&id, &body, &attempt, &token, new(any), new(any), new(any)} // the due time, the headers and the key
			for _, later := range []string{"created_at", "expires_at", "snoozes"} {
				if strings.Contains(p.text, later) {
					columns = append(columns, new(any))
				}
			}
			err = rows.Scan(columns...)
		}
		if err := errors.Join(err, rows.Err(), rows.Close()); err != nil || id == 0 || !strings.Contains(p.text, "-- mark ") {
			return err
		}
		text, args := p.statement(t, "mark", map[string]any{"token": token, "ids": id})
		_, err = ex.Exec(ctx, text, args...)
		return err
	})
	if err != nil || id == 0 {
		return
	}
	done := p.work.recordAttempt(string(body), int(attempt)-1)
	verdict := "retry"
	if done {
		verdict = "ack"
	}
	text, args = p.statement(t, verdict, map[string]any{"id": id, "attempt": attempt, "token": token})
	err = p.retryTx(ctx, func(ex engine.Execer) error {
		n, err := ex.Exec(ctx, text, args...)
		if err == nil && n != 1 {
			return fmt.Errorf("%s touched %d rows", verdict, n)
		}
		return err
	})
	if assert.NoError(t, err) && done {
		p.acked.Add(1)
		<-p.work.slots
	}
}

// retryTx retries work in a transaction until it commits or ctx ends. A concurrent migration or
// service can make the transaction fail.
func (p *oldRelease) retryTx(ctx context.Context, work func(engine.Execer) error) error {
	for {
		err := p.db.Transact(ctx, p.db.DB, work)
		if err == nil || ctx.Err() != nil {
			return err
		}
		p.failed.Store(fmt.Errorf("%w", err)) // atomic.Value needs one concrete type
	}
}
