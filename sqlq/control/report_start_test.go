package control

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/engine"
)

// unreachable is a queue that never opens.
type unreachable struct{ *settlemem.Queue }

func (unreachable) Open(context.Context, settle.Registration) (settle.Consumer, error) {
	return nil, errors.New("connection refused")
}

func TestAttention_AddedQueueThatCannotOpen(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		f.start(ack, options(1)).rt.Handle(unreachable{f.broker.Queue("later")}, ack, options(1))
		f.advance(15 * time.Second)
		state := f.overview(FleetOptions{})
		require.Equal(t, []settle.SymptomKind{symptom.Failing}, kinds(state))
		assert.Contains(t, state.Attention[0].Text, "connection refused")
	})
}

// tenantDB is a pool whose hook needs the tenant in the context.
type tenantDB struct{ engine.DB }

func (db tenantDB) Query(ctx context.Context, query string, args ...any) (engine.Rows, error) {
	if ctx.Value(tenantKey{}) == nil {
		return nil, errors.New("no tenant")
	}
	return db.DB.Query(ctx, query, args...)
}

func TestRecordBacklog_FindsTheTableWithItsContext(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		db := f.open(f.url)
		db.Database().DB = tenantDB{db.Database().DB}
		f.publish(3, settle.Message{})
		ctx, cancel := context.WithTimeout(context.WithValue(t.Context(), tenantKey{}, 1), 5*time.Second)
		defer cancel()
		New(db, Options{Logger: silent}).RecordBacklog(ctx, func(context.Context) []Watched { return []Watched{{Source: f.queue}} })
		queues := f.overview(FleetOptions{}).Queues
		require.Len(t, queues, 1)
		assert.Equal(t, new(3), queues[0].Backlog)
	})
}
