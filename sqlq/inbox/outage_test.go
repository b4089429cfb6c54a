package inbox_test

import (
	"context"
	"database/sql"
	"log/slog"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// hangingMark blocks one mark when hang is set. Like database/sql, it commits a transaction only while
// the context of its beginning lasts.
type hangingMark struct {
	*sqlite.DB
	hang atomic.Bool
}

func (db *hangingMark) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[*sql.Tx], error) {
	if db.hang.Swap(false) {
		<-ctx.Done()
		return engine.HandlerTx[*sql.Tx]{}, ctx.Err()
	}
	tx, err := db.DB.HandlerTx(ctx, first...)
	tx.Intact = func(context.Context) error { return ctx.Err() }
	return tx, err
}

// hangingRead blocks one query when hang is set.
type hangingRead struct {
	engine.DB
	hang atomic.Bool
}

func (db *hangingRead) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	if db.hang.Swap(false) {
		<-ctx.Done()
	}
	return db.DB.Query(ctx, text, args...)
}

func TestHandle_RepeatsAMarkThatHangs(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		frozen bool
		log    string
	}{
		"behind a duplicate": {false, "^$"},
		"on a frozen server": {true, "(?s)inbox: database unavailable.*inbox: database recovered"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				native, err := sqlite.Open(filepath.Join(t.TempDir(), "inbox.db"), sqlite.Options{})
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, native.Close()) })
				marks := &hangingMark{DB: native}
				db := databaseOf(sqltest.SQLite, "", marks, sqlite.Tx, nil)
				reads := &hangingRead{DB: db.DB}
				db.DB = reads
				db.OneWriter = false // it stands in for a server, which a fake clock cannot wait for
				var log strings.Builder
				b := db.newInbox(t, inbox.Options{Consumer: "billing", Logger: slog.New(slog.NewTextHandler(&log, nil))})
				q := new(settlemem.Broker).Queue("orders")
				stop := serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
				synctest.Wait()

				marks.hang.Store(true)
				reads.hang.Store(c.frozen)
				publish(t, q, "m")
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				require.NoError(t, q.WaitEmpty(ctx))
				require.NoError(t, stop())
				assert.Equal(t, 1, db.count(t, "effects"))
				assert.Regexp(t, c.log, log.String())
			})
		})
	}
}
