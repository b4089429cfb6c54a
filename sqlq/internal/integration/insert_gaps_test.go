package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// timedMessages returns a message for each key, which reports a duplicate.
func timedMessages(period time.Duration, keys ...string) (msgs []settle.Message) {
	for _, key := range keys {
		msgs = append(msgs, settle.Message{Unique: settle.Unique{Key: key, For: period, Tell: true}})
	}
	return msgs
}

// A call meets a key that is newer than its snapshot. MySQL would lock the end of the table for that, and a
// transaction that has another of the call's keys could not insert its messages.
func TestPublishIn_NewerTimedKeyBlocksNoOtherInsert(t *testing.T) {
	eachBulkKind(t, func(t *testing.T, b bulkDatabase) {
		type publishIn func(context.Context, engine.Execer, ...settle.Message) error
		sqltest.Create(t, b.Database, timedTable("no_sets", "main"))
		forbidSets(t, b, "no_sets")
		for name, publish := range map[string]publishIn{
			"jobs":     sqltest.Create(t, b.Database, timedTable("jobs", "main")).PublishIn,
			"text_ids": sqltest.Create(t, b.Database, timedTable("text_ids", "main")).PublishIn,
			"no_sets":  engine.NewQueue(b.Database, timedTable("no_sets", "main")).PublishIn,
			"outbox":   newOutbox(t, b).PublishIn,
		} {
			for n, c := range []struct {
				keys   string
				period time.Duration // of the newer key, which is b
			}{
				{"c b", time.Hour},
				{"b c b", time.Hour},
				{"a b c d e f g h i j", time.Hour},
				{"c b", time.Microsecond},
				{"a b c d e f g h i j", time.Microsecond},
			} {
				t.Run(fmt.Sprint(name, c), func(t *testing.T) {
					var keys []string
					for key := range strings.FieldsSeq(c.keys) {
						keys = append(keys, fmt.Sprint(n, key))
					}
					newer := fmt.Sprint(n, "b")
					tx, ex := b.begin(t, sql.LevelRepeatableRead)
					require.NoError(t, tx.QueryRowContext(t.Context(), "SELECT COUNT(*) FROM jobs").Scan(new(int)))
					require.NoError(t, b.Commit(t.Context(), func(tx engine.Execer) error { return publish(t.Context(), tx, timedMessages(c.period, newer)...) }))
					for i, err := range settle.PublishErrors(publish(t.Context(), ex, timedMessages(time.Hour, keys...)...), len(keys)) {
						if keys[i] == newer && c.period == time.Hour {
							require.ErrorIs(t, err, settle.ErrDuplicate)
						} else {
							require.NoError(t, err)
						}
					}

					other, otherEx := b.begin(t, sql.LevelRepeatableRead)
					_, err := other.ExecContext(t.Context(), "SET innodb_lock_wait_timeout = 1")
					require.NoError(t, err)
					assert.NoError(t, publish(t.Context(), otherEx, settle.Message{}))
					_, err = other.ExecContext(t.Context(), "SET innodb_lock_wait_timeout = DEFAULT")
					require.NoError(t, err)
					require.NoError(t, other.Commit())
					require.NoError(t, tx.Commit())
				})
			}
		}
	}, sqltest.MySQL, sqltest.MariaDB)
}

// A hold that is created only to lock its key must not keep out its own message.
func TestPublishIn_TriggerThatDelaysRowsLosesNoTimedMessage(t *testing.T) {
	eachBulkKind(t, func(t *testing.T, b bulkDatabase) {
		sqltest.AllowFallbacks(t, "insert")
		sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		sqltest.Exec(t, b.Database, `CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS
			$$BEGIN NEW.retry_after := greatest(NEW.retry_after, now() + interval '10 minutes'); RETURN NEW; END$$`)
		sqltest.Exec(t, b.Database, "CREATE TRIGGER delay BEFORE INSERT ON jobs FOR EACH ROW EXECUTE FUNCTION delay()")
		tx, ex := b.begin(t, sql.LevelReadCommitted)
		require.NoError(t, engine.NewQueue(b.Database, sqlq.Jobs("jobs", "main")).PublishIn(t.Context(), ex, timedMessages(time.Hour, "b", "a")...))
		require.NoError(t, tx.Commit())
		assert.Equal(t, 2, sqltest.One[int](t, b.Database, "SELECT count(*) FROM jobs WHERE queue = 'main'"))
	}, sqltest.Postgres)
}

func TestErase_FreesOnlyTheHoldsOfItsOwnRecordsAfterOneCall(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		box := newOutbox(t, b)
		earlier := timedMessages(time.Microsecond, "taken over")[0]
		earlier.Key = "earlier"
		require.NoError(t, box.Publisher().Publish(t.Context(), earlier))
		later := []settle.Message{forAnHour("later", "new"), forAnHour("later", "taken over")}
		b.in(t, "tx", func(tx engine.Execer) { require.NoError(t, box.Record(t.Context(), tx, later...)) })
		for _, c := range []struct {
			erased string
			want   error
		}{{"earlier", nil}, {"later", sqlq.ErrNotFound}} {
			_, err := box.Erase(t.Context(), sqlq.JobFilter{Key: c.erased})
			require.NoError(t, err)
			for _, m := range later {
				_, err = box.GetUniqueHold(t.Context(), "", m.Unique.Key)
				assert.ErrorIs(t, err, c.want, "%s, %s", c.erased, m.Unique.Key)
			}
		}
	})
}
