package job_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jobkey"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestUniqueKey_IdentifiesTypeAndKey(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	word := func(most int) string {
		b := make([]byte, 1+random.IntN(most))
		for i := range b {
			b[i] = "::12a"[random.IntN(5)]
		}
		return string(b)
	}
	type pair struct{ name, key string }
	owners := make(map[string]pair)
	for range 20_000 {
		p := pair{word(5), word(4)}
		stored := job.Define[int](p.name).UniqueKey(p.key)
		earlier := p.name + ":" + p.key
		if owner, ok := owners[stored]; ok {
			require.Equal(t, owner, p, "both are stored as %q", stored)
		}
		owners[stored] = p
		if plain, escaped := jobkey.Unescape(p.name, stored); escaped {
			require.Contains(t, p.name, ":")
			stored = plain
		}
		require.Equal(t, earlier, stored, "the key of an earlier release is the same, or can be derived")
	}
}

func TestUniqueKey_SeparatesTypesAndFindsEarlierKeys(t *testing.T) {
	short := job.Define[int]("index")
	long := job.Define[int]("index:user")
	scopes := map[string]func(string) job.Option{
		"done": job.Unique, "waiting": job.UniqueWhileWaiting,
		"debounce": func(key string) job.Option { return job.Debounce(key, time.Hour) },
		"for":      func(key string) job.Option { return job.UniqueFor(key, time.Hour) },
	}
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			db := open(t, kind)
			box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
			require.NoError(t, box.CreateTable(t.Context()))
			check := func(to settle.Publisher, messages, resetAttempt, scope string) {
				// adds enqueues a job and reports whether that added a message.
				adds := func(typ *job.Type[int], key string) bool {
					count := "SELECT count(*) FROM " + messages
					before := sqltest.One[int](t, db.queue.Database(), count)
					_, err := typ.Enqueue(t.Context(), to, 1, scopes[scope](key), job.To(scope))
					require.NoError(t, err)
					return sqltest.One[int](t, db.queue.Database(), count) > before
				}
				assert.Equal(t, []bool{true, true, false, false}, []bool{adds(short, "user:1"), adds(long, "1"), adds(short, "user:1"), adds(long, "1")}, "%s in %s", scope, messages)
				assert.Equal(t, []bool{true, true, false, false}, []bool{adds(long, "2"), adds(short, "user:2"), adds(long, "2"), adds(short, "user:2")}, "%s in %s", scope, messages)
				if messages == "outbox" && scope != "for" {
					return
				}
				plain, err := long.Message(1, scopes[scope]("3"), job.To(scope))
				require.NoError(t, err)
				plain.Unique.Key = "index:user:3"
				require.NoError(t, to.Publish(t.Context(), plain))
				sqltest.Exec(t, db.queue.Database(), "UPDATE "+resetAttempt+" = 1 WHERE unique_key LIKE '%:3'") // as earlier releases wrote a hold
				assert.False(t, adds(long, "3"), "%s in %s: the key of an earlier release", scope, messages)
			}
			for scope := range scopes {
				check(db.queue, "jobs", "jobs SET attempt", scope)
			}
			check(box.Publisher(), "outbox", "outbox_relay SET next_send", "done")
			check(box.Publisher(), "outbox", "outbox_relay SET next_send", "for")
		})
	}
}
