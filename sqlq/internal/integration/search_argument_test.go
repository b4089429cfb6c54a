package integration_test

import (
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// payloadTypes has the types of the Payload column of each dialect. The first is the usual one.
var payloadTypes = map[string][]string{
	sqltest.SQLite:   {"", "BLOB", "TEXT COLLATE NOCASE"},
	sqltest.Postgres: {"", "text COLLATE caseless", "json", "jsonb"},
	sqltest.MySQL:    {"", "JSON", "LONGTEXT CHARACTER SET latin1", "LONGTEXT CHARACTER SET utf16", "LONGTEXT COLLATE utf8mb4_general_ci"},
}

// storedValues are JSON values that SQL and Go might compare differently.
var storedValues = []string{
	`10444`, `10444.0`, `1.0444e4`, `104440E-1`, `0.010444e+6`, `-10444`, `104445`, `"10444"`, `"1044\u0034"`, `"1.0444e4"`,
	`1200`, `1.2e3`, `12E2`, `120.0e1`, `12`, `0.5`, `5e-1`, `0`, `-0.0`, `0e5`, `9007199254740993`, `true`, `"true"`, `null`, `""`,
	`"vip"`, `"VIP"`, `"vip "`, `"v\u0069p"`, `"jo"`, `"\u006A\u006f"`, `"a/b"`, `"a\/b"`, `"a\"b"`, `"a\\b"`, `"a\nb"`, `"a<b"`, `"a\u003cb"`,
	`"50%_x"`, `"o'x?:y"`, `"Müller"`, `"M\u00fcller"`, `"Muller"`, `"ü"`, `"\ud83d\ude00"`, `["vip"]`, `"` + strings.Repeat("long", 20) + `"`,
}

var searchedValues = []string{
	`10444`, `10444.00`, `1.0444e4`, `-10444`, `"10444"`, `1200`, `12e2`, `0.5`, `0`, `9007199254740993`, `true`, `null`, `""`, ``,
	`vip`, `VIP`, `"vip "`, `"v\u0069p"`, `jo`, `a/b`, `a"b`, `a\b`, `"a\nb"`, `a<b`, `50%_x`, `o'x?:y`, `Müller`, `ü`, `😀`, strings.Repeat("long", 20),
}

func TestJobs_NarrowedArgumentEqualsPlainScan(t *testing.T) {
	services.Extended(t)
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		if db.Dialect.Name() == sqltest.Postgres {
			sqltest.Exec(t, db, "CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level1', deterministic = false)")
		}
		for i, as := range payloadTypes[db.Dialect.Name()] {
			t.Run("payload "+as, func(t *testing.T) {
				table := sqlq.Jobs(fmt.Sprint("jobs", i), "a")
				for _, text := range db.Dialect.Create(&schema.Table{Table: table}) {
					if as != "" {
						text = regexp.MustCompile("(?m)^( +.payload.) .*,$").ReplaceAllString(text, "$1 "+as+",")
					}
					sqltest.Exec(t, db, text)
				}
				var msgs []settle.Message
				add := func(body string) { msgs = append(msgs, settle.Message{Body: []byte(body)}) }
				for _, value := range storedValues {
					add(`{"v":` + value + `}`)
				}
				add(`{"\u0076" : "vip"}`)
				for _, size := range []int{9000, 70_000} {
					add(`{"a":"` + strings.Repeat("x", size) + `","v":10444}`)
				}
				if as == "" || as == "BLOB" {
					add("{\"a\":\"\xff\xc3\",\"v\":\"vip\"}")
					add("\x00\xff10444")
					add("")
				}
				q := engine.NewQueue(db, table)
				require.NoError(t, q.Publish(t.Context(), msgs...))
				compareArguments(t, q, len(msgs))
			})
		}
	})
}

func TestJobs_NarrowedArgumentInUTF16(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "utf16.db")
	pool, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	_, err = pool.Exec("PRAGMA encoding = 'UTF-16'; CREATE TABLE first (a)")
	require.NoError(t, errors.Join(err, pool.Close()))
	file, err := sqlite.Open(path, sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, file.Close()) })
	db := file.Database()
	q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
	for _, value := range storedValues {
		sqltest.Exec(t, db, "INSERT INTO jobs (queue, payload) VALUES ('a', ?)", []byte(`{"v":`+value+`}`))
	}
	compareArguments(t, q, len(storedValues))
}

// compareArguments checks that a search returns the jobs of the unfiltered list that have the argument.
func compareArguments(t *testing.T, q *engine.Queue, n int) {
	all := listState(t, q, sqlq.JobReady)
	require.Len(t, all, n)
	for _, value := range searchedValues {
		f := sqlq.JobFilter{State: sqlq.JobReady, Argument: "v=" + value}
		var want []string
		for _, job := range all {
			if search.HasArgument(job.Message.Body, f.Argument) {
				want = append(want, job.ID)
			}
		}
		require.NotEmpty(t, want, value)
		paged, _ := followPages(t, q, sqlq.JobQuery{JobFilter: f, Limit: 5, Timeout: time.Hour})
		assert.Equal(t, want, paged, value)
		if value == "10444" || value == "vip" {
			assert.ElementsMatch(t, want, idsMatching(listAllQueues(t, q, f), sqlq.JobFilter{}), "all queues: %s", value)
		}
	}
}

func TestJobs_ArgumentIsNarrowedInSQL(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		msgs := make([]settle.Message, 1000)
		for i := range msgs {
			msgs[i].Body = fmt.Appendf(nil, `{"order":%d,"tags":["t%[1]d"],"id":"0e-4e","html":"\u003cb\u003e\n"}`, 10_001+i)
		}
		require.NoError(t, q.Publish(t.Context(), msgs...))
		for argument, similar := range map[string][]string{
			"order=10944": nil, "order=11000": nil, "tags[0]=t10944": nil, "Order=10944": {"order"}, "tags=t10944": {"tags[0]"},
		} {
			// With this timeout, a call reads once: one window, or 128 rows without narrowing.
			query := sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobReady, Argument: argument}, Timeout: time.Nanosecond}
			page, err := q.Jobs(t.Context(), query)
			require.NoError(t, err)
			assert.Equal(t, similar == nil, len(page.Jobs) == 1, argument)
			assert.Equal(t, similar, page.SimilarPaths, argument)
		}
	})
}
