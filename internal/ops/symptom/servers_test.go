package symptom_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

type server interface {
	Database() *engine.Database
	Close() error
}

func openServer(t *testing.T, kind string) (server, error) {
	if kind == sqltest.Postgres {
		return postgres.Open(sqltest.NewDatabase(t, kind), postgres.Options{})
	}
	return mysql.Open(sqltest.NewDatabase(t, kind), mysql.Options{})
}

// Claims skip a locked row without an error. The relay needs a minute of real time to notice it.
func TestLockedRows_StallAQueueAndAnOutbox(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			db, err := openServer(t, kind)
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			queue := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
			box := outbox.New(db, outbox.Standard("events"), outbox.Options{})
			require.NoError(t, box.CreateTable(t.Context()))
			sqltest.Publish(t, queue, "locked")
			sqltest.Publish(t, box.Publisher(), "locked")

			rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), Attention: settle.Attention{After: 5 * time.Second}}
			rt.Handle(queue, ack, settle.Options{})
			rt.Add(&outbox.Relay{Box: box, Publisher: new(settlemem.Broker).Queue("events"), Done: outbox.OnConfirm})
			t.Cleanup(func() { assert.NoError(t, rt.Shutdown(context.Background())) })
			await := func(want ...settle.SymptomKind) {
				assert.EventuallyWithT(t, func(t *assert.CollectT) {
					var kinds []settle.SymptomKind
					for _, s := range rt.Symptoms() {
						kinds = append(kinds, s.Kind)
					}
					assert.Equal(t, want, kinds)
				}, services.Patience(2*time.Minute), 100*time.Millisecond)
			}
			require.NoError(t, db.Database().Commit(t.Context(), func(tx engine.Execer) error {
				for _, table := range []string{"jobs", "events_relay"} {
					if _, err := tx.Exec(t.Context(), "UPDATE "+table+" SET locked_until = NULL"); err != nil {
						return err
					}
				}
				go func() { _ = rt.Run(t.Context()) }() // Shutdown returns its result
				await(symptom.Service, symptom.Stalled)
				return nil
			}))
			await()
		})
	}
}
