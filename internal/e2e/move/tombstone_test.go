package move

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestRelay_SendsOnlyANilBodyAsATombstone(t *testing.T) {
	t.Parallel()
	type database interface {
		outbox.DB
		Close() error
	}
	for kind, open := range map[string]func(dsn string) (database, error){
		sqltest.SQLite:   func(dsn string) (database, error) { return sqlite.Open(dsn, sqlite.Options{}) },
		sqltest.Postgres: func(dsn string) (database, error) { return postgres.Open(dsn, postgres.Options{}) },
		sqltest.MySQL:    func(dsn string) (database, error) { return mysql.Open(dsn, mysql.Options{}) },
	} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			db, err := open(sqltest.NewDatabase(t, kind))
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			box := &watchedBox{Box: outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: logger(t)})}
			require.NoError(t, box.CreateTable(t.Context()))
			topic := prepared(t, "Kafka")
			require.NoError(t, box.Publisher().Publish(t.Context(), settle.Message{Key: "nil"}, settle.Message{Key: "empty", Body: []byte{}}))
			box.relay(t, outbox.Relay{Publisher: topic})

			client, err := kgo.NewClient(kgo.SeedBrokers(services.URLs(t, services.Kafka)...), kgo.ConsumeTopics(topic.Place().Queue))
			require.NoError(t, err)
			defer client.Close()
			ctx, cancel := context.WithTimeout(t.Context(), patience())
			defer cancel()
			values := make(map[string]string)
			for len(values) < 2 {
				require.NoError(t, ctx.Err())
				client.PollFetches(ctx).EachRecord(func(r *kgo.Record) { values[string(r.Key)] = fmt.Sprintf("%#v", r.Value) })
			}
			assert.Equal(t, map[string]string{"nil": "[]byte(nil)", "empty": "[]byte{}"}, values)
		})
	}
}
