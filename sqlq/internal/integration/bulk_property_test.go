package integration_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file compares a call with many messages to one call for each of them.

var timedScope = settle.Unique{For: time.Hour}

// holdToken matches the random token that links a job to its hold.
var holdToken = regexp.MustCompile(`[0-9a-f]{32}`)

// randomCall returns the messages that a table already has, and those of a call. Most keys have the first scope,
// and come in runs that are all new or all known. Some repeat, and some messages have no key or the body "bad".
func randomCall(seed uint64, scopes ...settle.Unique) (earlier, call []settle.Message) {
	r := rand.New(rand.NewPCG(seed, 0))
	known := false
	for i := range 40 {
		known = known != (r.IntN(5) == 0)
		m := settle.Message{Unique: scopes[0], Priority: r.IntN(3), Key: []string{"", "", "", "lane"}[r.IntN(4)], Body: []byte("old")}
		if r.IntN(10) == 0 {
			m.Unique = scopes[r.IntN(len(scopes))]
		}
		m.Unique.Key = fmt.Sprint("k", i)
		fresh := false
		switch n := r.IntN(20); {
		case n == 0:
			m.Unique = settle.Unique{}
		case n < 4 && i > 0:
			m.Unique = call[r.IntN(min(i, 2))].Unique
		case known:
			if r.IntN(8) == 0 {
				m.Body = []byte("started")
			}
			earlier = append(earlier, m)
		default:
			fresh = i > 1
		}
		m.Unique.Tell = m.Unique.Key != "" && !m.Unique.Replace
		m.Body = fmt.Append(nil, "new", i)
		m.Headers = settle.Headers{"n": fmt.Sprint(i)}
		// On PostgreSQL, only a single message without a transaction is recognized as the duplicate of a
		// waiting job before a constraint sees it.
		if r.IntN(12) == 0 && (fresh || m.Unique.Scope != settle.UniqueWhileWaiting) {
			m.Body = []byte("bad")
		}
		call = append(call, m)
	}
	return earlier, call
}

// inCalls passes msgs to publish in calls of a size, and describes the result of each message.
func inCalls(t *testing.T, msgs []settle.Message, size int, publish func([]settle.Message) error) (all []string) {
	for part := range slices.Chunk(msgs, size) {
		for _, err := range settle.PublishErrors(publish(part), len(part)) {
			switch {
			case err == nil:
				all = append(all, "published")
			case errors.Is(err, settle.ErrDuplicate):
				all = append(all, "duplicate")
			default:
				require.ErrorContains(t, err, "no_bad")
				all = append(all, fmt.Sprint("permanent: ", settle.IsPermanent(err)))
			}
		}
	}
	return all
}

// rowsOf returns the columns of each row of a query.
func rowsOf(t *testing.T, db *engine.Database, columns int, query string) (all [][]string) {
	rows, err := db.DB.Query(t.Context(), query)
	require.NoError(t, err)
	for rows.Next() {
		row := make([]string, columns)
		values := make([]any, columns)
		into := make([]any, columns)
		for i := range into {
			into[i] = &values[i]
		}
		require.NoError(t, rows.Scan(into...))
		for i, v := range values {
			if b, ok := v.([]byte); ok {
				v = string(b)
			}
			row[i] = fmt.Sprint(v)
		}
		all = append(all, row)
	}
	require.NoError(t, errors.Join(rows.Err(), rows.Close()))
	return all
}

func TestEnqueue_BulkCallEqualsSingleCalls(t *testing.T) {
	eachBulkDatabase(t, func(t *testing.T, b bulkDatabase) {
		scopes := []settle.Unique{keyScopes["default"], keyScopes["waiting"], keyScopes["replace"], timedScope}
		sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		seed := uint64(0)
		for _, constrained := range []bool{false, true} {
			if constrained {
				sqltest.Exec(t, b.Database, "DELETE FROM jobs")
				rejectBodies(t, b.Database)
				if b.Dialect.Name() == sqltest.MySQL { // the ids of an INSERT are then unknown, as for an account without TRIGGER
					sqltest.Exec(t, b.Database, "CREATE TRIGGER keeps BEFORE INSERT ON jobs FOR EACH ROW SET NEW.priority = NEW.priority")
				}
			}
			q := engine.NewQueue(b.Database, sqlq.Jobs("jobs", "main"))
			for _, way := range b.ways() {
				for _, scope := range scopes {
					seed++
					earlier, call := randomCall(seed, append([]settle.Unique{scope}, scopes...)...)
					run := func(size int) (results []string, rows [][]string) {
						sqltest.Exec(t, b.Database, "DELETE FROM jobs")
						require.NoError(t, q.Publish(t.Context(), earlier...))
						sqltest.Exec(t, b.Database, "UPDATE jobs SET attempt = 2 WHERE payload = "+binaryLiteral(b.Database, "started"))
						var receipts []sqlq.Receipt
						b.in(t, way, func(tx engine.Execer) {
							results = inCalls(t, call, size, func(msgs []settle.Message) error {
								more, err := enqueueOn(t, q, tx, msgs...)
								receipts = append(receipts, more...)
								return err
							})
						})
						// Ids may have gaps, so each stands for its position. The keys of superseded rows are random.
						rows = rowsOf(t, b.Database, 7, "SELECT id, CASE WHEN unique_key LIKE 'k%' THEN unique_key WHEN unique_key IS NOT NULL THEN 'superseded' END, "+
							"payload, headers, priority, attempt, "+q.Table().Key+" FROM jobs WHERE queue = 'main' ORDER BY id")
						for i, r := range receipts {
							results[i] += fmt.Sprint(" ", r.Duplicate, r.ID != "", slices.IndexFunc(rows, func(row []string) bool { return row[0] == r.ID }))
						}
						for _, row := range rows {
							row[0] = ""
							row[3] = holdToken.ReplaceAllString(row[3], "TOKEN")
						}
						for _, m := range call {
							if m.Unique.For > 0 {
								_, err := q.GetUniqueHold(t.Context(), m.Unique.Key)
								require.True(t, err == nil || errors.Is(err, sqlq.ErrNotFound), "%v", err)
								rows = append(rows, []string{m.Unique.Key, fmt.Sprint("held: ", err == nil)})
							}
						}
						return results, rows
					}
					wantResults, wantRows := run(1)
					results, rows := run(len(call))
					require.Equal(t, wantResults, results, "seed %d, %s, %+v", seed, way, scope)
					require.Equal(t, wantRows, rows, "seed %d, %s, %+v", seed, way, scope)
				}
			}
		}
	})
}

// binaryLiteral returns a literal that equals a payload, which SQLite keeps apart from text.
func binaryLiteral(db *engine.Database, text string) string {
	if db.OneWriter {
		return fmt.Sprintf("x'%x'", text)
	}
	return "'" + text + "'"
}

func TestRecord_BulkCallEqualsSingleCalls(t *testing.T) {
	eachBulkDatabase(t, func(t *testing.T, b bulkDatabase) {
		box := outbox.New(b.handle, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, box.CreateTable(t.Context()))
		seed := uint64(0)
		for _, way := range b.ways() {
			for _, scope := range []settle.Unique{{}, timedScope} {
				seed++
				earlier, call := randomCall(seed, scope, settle.Unique{}, timedScope)
				run := func(size int) (results, bodies []string) {
					to := fmt.Sprint(seed, "/", size)
					for _, msgs := range [][]settle.Message{earlier, call} {
						for i := range msgs {
							msgs[i].To = to
						}
					}
					require.NoError(t, box.Publisher().Publish(t.Context(), earlier...))
					b.in(t, way, func(tx engine.Execer) {
						results = inCalls(t, call, size, func(msgs []settle.Message) error { return recordOn(t, box, tx, msgs...) })
					})
					for _, m := range pendingOf(t, box) {
						if m.To == to {
							maps.DeleteFunc(m.Headers, func(name string, _ any) bool { return strings.HasPrefix(name, "x-settle") })
							bodies = append(bodies, fmt.Sprint(string(m.Body), m.Key, m.Priority, m.Headers))
						}
					}
					return results, bodies
				}
				wantResults, wantBodies := run(1)
				results, bodies := run(len(call))
				require.Equal(t, wantResults, results, "seed %d, %s", seed, way)
				require.Equal(t, wantBodies, bodies, "seed %d, %s", seed, way)
				assert.Greater(t, len(bodies), len(earlier))
			}
		}
	})
}
