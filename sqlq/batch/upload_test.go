package batch

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/postgres"
)

const largeMember = 1 << 20

// slowUpload is a connection that calls pause halfway through a large request.
type slowUpload struct {
	net.Conn
	pause func()
}

func (c slowUpload) Write(request []byte) (int, error) {
	if len(request) < largeMember {
		return c.Conn.Write(request)
	}
	sent, err := c.Conn.Write(request[:largeMember/2])
	if err != nil {
		return sent, err
	}
	c.pause()
	rest, err := c.Conn.Write(request[sent:])
	return sent + rest, err
}

// outlastIdleLimit returns when the server has ended a new transaction for its idle time.
func (f *fixture) outlastIdleLimit() {
	ctx := f.t.Context()
	conn, err := f.testDB.DB.Conn(ctx)
	require.NoError(f.t, err)
	defer conn.Close()
	tx, err := driver.BeginLimited(ctx, conn, admission.DefaultIdleTimeout)
	require.NoError(f.t, err)
	var pid int
	_, err = driver.QueryOne(ctx, tx, "SELECT pg_backend_pid()", nil, &pid)
	require.NoError(f.t, err)
	require.Eventually(f.t, func() bool {
		open, err := driver.QueryOne(ctx, f.testDB.DB, "SELECT 1 FROM pg_stat_activity WHERE pid = $1", []any{pid}, new(int))
		return err == nil && !open
	}, services.Patience(time.Minute), 100*time.Millisecond)
}

func TestBatch_AddsAMemberWhoseUploadOutlastsTheIdleLimit(t *testing.T) {
	services.Extended(t)
	each(t, func(t *testing.T, f *fixture) {
		config, err := pgxpool.ParseConfig(f.url)
		require.NoError(t, err)
		config.ConnConfig.TLSConfig = nil // it would split the request
		dial := config.ConnConfig.DialFunc
		pauses := 0
		config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := dial(ctx, network, address)
			return slowUpload{conn, func() {
				pauses++
				f.outlastIdleLimit()
			}}, err
		}
		pool, err := pgxpool.NewWithConfig(t.Context(), config)
		require.NoError(t, err)
		defer pool.Close()
		db, err := postgres.Wrap(pool, postgres.Options{})
		require.NoError(t, err)
		defer db.Close()
		b, err := New(engine.NewQueue(db.Database(), f.Table()), Options{}).Create(t.Context())
		require.NoError(t, err)

		require.NoError(t, b.Publish(t.Context(), settle.Message{Body: make([]byte, largeMember)}))
		assert.Equal(t, 1, pauses)
		stored, err := f.jobs.Len(t.Context())
		require.NoError(t, err)
		assert.Equal(t, 1, stored)
	}, sqltest.Postgres)
}
