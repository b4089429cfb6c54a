package integration_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// searchedTable is a job table with other types for the key and the headers.
type searchedTable struct {
	key, headers string // the SQL types; empty for the usual ones
	keys         []any  // the values of the key
	malformed    bool   // the headers need not be JSON
	unindexed    bool   // no index can serve a search by key
}

var (
	textKeys   = []any{"ann", "Ann", "ann ", "änn", "12", `o'\%`}
	numberKeys = []any{"12", "-3", "0"}
	uuidKeys   = []any{"0190a3f2-7c1e-7abc-8def-0123456789ab", "0190a3f2-7c1e-7abc-8def-0123456789ac"}
	uniqueKeys = []any{"once", "Ann", "änn", "12", "0"}
	mixedKeys  = append([]any{[]byte("ann"), int64(12), 1.5}, textKeys...)
)

// searchedTables has the tables of each dialect. The first is the usual one.
var searchedTables = map[string][]searchedTable{
	sqltest.SQLite: {
		{keys: mixedKeys, malformed: true},
		{key: "TEXT COLLATE NOCASE", headers: "BLOB", keys: mixedKeys, malformed: true},
		{key: "BLOB", keys: mixedKeys},
		{key: "INTEGER", keys: mixedKeys},
	},
	sqltest.Postgres: {
		{keys: textKeys},
		{key: "varchar(20) COLLATE caseless", headers: "text COLLATE caseless", keys: textKeys, malformed: true},
		{key: "char(8)", headers: "json", keys: textKeys},
		{key: "smallint", keys: numberKeys},
		{key: "uuid", keys: uuidKeys},
		{key: "numeric", keys: numberKeys, unindexed: true},
	},
	sqltest.MySQL: {
		{keys: textKeys},
		{key: "VARCHAR(20) CHARACTER SET latin1", headers: "TEXT CHARACTER SET latin1", keys: textKeys, malformed: true},
		{key: "TEXT COLLATE utf8mb4_general_ci", headers: "LONGTEXT CHARACTER SET utf16", keys: textKeys, malformed: true},
		{key: "VARBINARY(20)", keys: textKeys},
		{key: "SMALLINT", keys: numberKeys},
	},
}

// storedHeaders are JSON values that SQL and Go might read differently. TYPE and ID stand for header names.
var storedHeaders = []string{
	`{"TYPE":"rare"}`, `{"TYPE":"Rare"}`, `{"TYPE":"rare "}`, `{"TYPE":"r\u0061re"}`, `{"other":"rare"}`, `{"TYPE":"räre"}`,
	`{"TYPE":"x","TYPE":"rare"}`, `{"TYPE":"rare","TYPE":"x"}`, `{"TYPE":["rare"]}`, `{"TYPE":12}`, `{"TYPE":"12"}`, `{"TYPE":"a\"b"}`,
	`{"ID":"m1","TYPE":"rare"}`, `{ "ID" : "m1" }`, `{"ID":"M1"}`, `[]`, `null`, `"rare"`, `[{"TYPE":"rare"}]`,
}

var malformedHeaders = []string{``, `{"TYPE":"rare"`, `{"TYPE":"rare"} x`, `rare`, `{"TYPE":"rare","x":"\u0000\ud800"}`, `{"TYPE":"rare",}`}

// create creates and fills the table. It returns the number of the queue's jobs in each state.
func (s searchedTable) create(t *testing.T, db *engine.Database, table sqlq.Table, seed uint64) map[sqlq.JobState]int {
	for _, text := range db.Dialect.Create(&schema.Table{Table: table}) {
		for column, as := range map[string]string{table.Key: s.key, table.Headers: s.headers} {
			if as != "" {
				text = regexp.MustCompile("(?m)^( +."+column+".) .*,$").ReplaceAllString(text, "$1 "+as+",")
			}
		}
		sqltest.Exec(t, db, text)
	}
	headers := storedHeaders
	if s.malformed {
		headers = slices.Concat(headers, malformedHeaders)
	}
	names := strings.NewReplacer("TYPE", settle.HeaderType, "ID", sqlq.MessageIDHeader)
	columns, err := db.Dialect.Found(t.Context(), db.DB, "", table.Name)
	require.NoError(t, err)
	random := rand.New(rand.NewPCG(seed, 0))
	counts := make(map[sqlq.JobState]int)
	for batch := range 16 {
		var rows []string
		var args []any
		param := func(column string, value any) string {
			args = append(args, value)
			c := columns[slices.IndexFunc(columns, func(c schema.Column) bool { return c.Name == column })]
			return db.Dialect.In(schema.RoleKey, c, db.Dialect.Placeholder(len(args)))
		}
		for i := range 250 {
			states := []sqlq.JobState{sqlq.JobReady, sqlq.JobCompleted}
			if random.IntN(5) == 0 {
				states = sqlq.JobStates()
			}
			state := states[random.IntN(len(states))]
			group := "a"
			due := strconv.Itoa(random.IntN(2) * random.IntN(300)) // half of the times are equal
			attempt := 1
			locked := "NULL"
			processed := "NULL"
			final := "NULL"
			switch state {
			case sqlq.JobRetrying:
				attempt = 2
				due += " + " + future
			case sqlq.JobScheduled:
				due += " + " + future
			case sqlq.JobRunning:
				locked = inHours(db, future)
			case sqlq.JobCompleted:
				processed = inHours(db, due)
				final = []string{"'succeeded'", "'dropped'"}[random.IntN(40)/39]
			case sqlq.JobDead:
				group = "a.dead"
			}
			if random.IntN(20) == 0 {
				group = "b" + group
			} else {
				counts[state]++
			}
			var key, unique any
			if random.IntN(12) == 0 {
				key = s.keys[random.IntN(len(s.keys))]
			}
			if i == 0 && batch < len(uniqueKeys) {
				unique = uniqueKeys[batch]
			}
			header := `{"TYPE":"common"}`
			if random.IntN(12) == 0 {
				header = headers[random.IntN(len(headers))]
			}
			rows = append(rows, fmt.Sprintf("('%s', '', %d, %d, %s, %s, %s, %s, %s, %s, %s)", group, attempt, random.IntN(10)/9, inHours(db, due), locked, processed, final,
				param(table.Key, key), param(table.Unique, unique), param(table.Headers, names.Replace(header))))
		}
		sqltest.Exec(t, db, "INSERT INTO "+table.Name+" (queue, payload, attempt, priority, retry_after, locked_until, processed_at, final_state, msg_key, unique_key, headers) VALUES "+
			strings.Join(rows, ", "), args...)
	}
	return counts
}

// filters returns the filters to compare, without a state.
func (s searchedTable) filters() []sqlq.JobFilter {
	all := []sqlq.JobFilter{
		{Type: "rare"},
		{Type: "12"},
		{Type: `a"b`},
		{Type: "räre"},
		{ID: "m1"},
		{Final: sqlq.FinalDropped},
		{Key: "once"},
		{Key: "😀"},
		{Key: "\x00\xff"},
		{Key: "99999"},
		{Key: "1.5"},
		{Key: " 12"},
		{Key: fmt.Sprint(s.keys[len(s.keys)-1]), Type: "common"},
	}
	for _, key := range s.keys {
		if text, ok := key.(string); ok {
			all = append(all, sqlq.JobFilter{Key: text})
		}
	}
	return all
}

// idsMatching applies a filter as its documentation describes it.
func idsMatching(jobs []sqlq.Job, f sqlq.JobFilter) (ids []string) {
	for _, job := range jobs {
		m := job.Message
		is := func(wanted string, values ...string) bool { return wanted == "" || slices.Contains(values, wanted) }
		if is(f.Type, m.Type) && is(f.ID, m.ID) && is(f.Key, m.Key, job.UniqueKey) && is(string(f.Final), string(job.Final)) {
			ids = append(ids, job.ID)
		}
	}
	return ids
}

// listState returns the jobs of a state without a filter.
func listState(t *testing.T, q *engine.Queue, state sqlq.JobState) (jobs []sqlq.Job) {
	query := sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: state, DeadLetter: "a.dead"}, Limit: 1000, Timeout: time.Hour}
	for more := true; more; more = query.After != "" {
		page, err := q.Jobs(t.Context(), query)
		require.NoError(t, err)
		jobs = append(jobs, page.Jobs...)
		query.After = page.Next
	}
	return jobs
}

// listAllQueues returns the jobs of all queues that match a filter.
func listAllQueues(t *testing.T, q *engine.Queue, f sqlq.JobFilter) (jobs []sqlq.Job) {
	var page action.Page
	for more := true; more; more = page.Next != "" {
		var err error
		page, err = q.TableJobs().Page(t.Context(), action.Filter{JobFilter: f}, page.Next, 500, 1)
		require.NoError(t, err, "%+v", f)
		for _, job := range page.Jobs {
			jobs = append(jobs, job.Job)
		}
	}
	return jobs
}

// isCommon reports whether a generated table has more than a window of jobs in a state.
func isCommon(state sqlq.JobState) bool { return state == sqlq.JobReady || state == sqlq.JobCompleted }

// compareSearches checks that each filter returns the jobs of the unfiltered list that match it.
func compareSearches(t *testing.T, q *engine.Queue, counts map[sqlq.JobState]int, filters []sqlq.JobFilter) {
	found := 0
	for state, n := range counts {
		all := listState(t, q, state)
		require.Len(t, all, n, state)
		var ofTable []sqlq.Job
		if state == sqlq.JobCompleted {
			ofTable = listAllQueues(t, q, sqlq.JobFilter{State: state})
		}
		for _, f := range filters {
			if f.Final != "" && state != sqlq.JobCompleted {
				continue
			}
			f.State = state
			want := idsMatching(all, f)
			found += len(want)
			if ofTable != nil {
				assert.Equal(t, idsMatching(ofTable, f), idsMatching(listAllQueues(t, q, f), sqlq.JobFilter{}), "all queues: %+v", f)
			}
			f.DeadLetter = "a.dead"
			paged, _ := followPages(t, q, sqlq.JobQuery{JobFilter: f, Limit: 2 + len(want)/4, Timeout: time.Hour})
			assert.Equal(t, want, paged, "%+v", f)
			if !isCommon(state) {
				continue
			}
			stopped, _ := followPages(t, q, sqlq.JobQuery{JobFilter: f, Limit: 1000, Timeout: time.Nanosecond})
			assert.Equal(t, want, stopped, "stopping early: %+v", f)
			selected, err := q.SelectJobs(t.Context(), f)
			require.NoError(t, err)
			assert.Equal(t, strings.Join(want, " "), strings.Join(selected, " "), "selecting: %+v", f)
		}
	}
	require.NotZero(t, found)
}

// missingIndex returns the index that a search for a key recommends when it stops early.
func missingIndex(t *testing.T, q *engine.Queue, key string) string {
	query := sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobReady, Key: key}, Timeout: time.Nanosecond}
	page, err := q.Jobs(t.Context(), query)
	require.NoError(t, err)
	return page.MissingIndex
}

func TestJobs_NarrowedSearchEqualsPlainScan(t *testing.T) {
	services.Extended(t)
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		if db.Dialect.Name() == sqltest.Postgres {
			sqltest.Exec(t, db, "CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level1', deterministic = false)")
		}
		for i, s := range searchedTables[db.Dialect.Name()] {
			t.Run(fmt.Sprint("key ", s.key), func(t *testing.T) {
				table := sqlq.Jobs(fmt.Sprint("jobs", i), "a")
				counts := s.create(t, db, table, uint64(i))
				q := engine.NewQueue(db, table)
				filters := s.filters()
				key := filters[len(filters)-1].Key
				if i == 0 {
					filters = append(filters, sqlq.JobFilter{Type: "common"})
				} else { // the column types matter equally in every state
					maps.DeleteFunc(counts, func(state sqlq.JobState, _ int) bool { return !isCommon(state) })
				}
				compareSearches(t, q, counts, filters)

				statement := missingIndex(t, q, key)
				if s.unindexed {
					assert.Empty(t, statement)
					return
				}
				require.Contains(t, statement, "CREATE INDEX")
				sqltest.Exec(t, db, statement)
				assert.Empty(t, missingIndex(t, q, key))
				compareSearches(t, q, counts, slices.DeleteFunc(filters, func(f sqlq.JobFilter) bool { return f.Key == "" }))
			})
		}
	})
}

func TestJobs_UseAnyIndexThatServesTheKey(t *testing.T) {
	serves := map[string]map[string]bool{
		sqltest.SQLite:   {"(msg_key COLLATE NOCASE)": false, "(msg_key) WHERE processed_at IS NULL": false},
		sqltest.Postgres: {`(msg_key COLLATE "POSIX")`: false, "(msg_key) WHERE processed_at IS NULL": false, "USING hash (msg_key)": true, "USING brin (msg_key)": false},
		sqltest.MySQL:    {"(msg_key(2))": true},
	}
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		growBacklog(t, db, 0, 1100)
		require.NoError(t, q.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "k1099"}}))
		indexes := map[string]bool{"(msg_key)": true, "(msg_key DESC, attempt)": true, "(attempt, msg_key)": false}
		maps.Copy(indexes, serves[db.Dialect.Name()])
		drop := "DROP INDEX custom"
		if db.Dialect.Name() == sqltest.MySQL {
			drop += " ON jobs"
		}
		for index, isUsed := range indexes {
			sqltest.Exec(t, db, "CREATE INDEX custom ON jobs "+index)
			page, err := q.Jobs(t.Context(), sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobReady, Key: "k1099"}, Timeout: time.Nanosecond})
			require.NoError(t, err, index)
			assert.Equal(t, isUsed, len(page.Jobs) == 2, index)
			assert.Equal(t, isUsed, page.MissingIndex == "", index)
			sqltest.Exec(t, db, drop)
		}
	})
}
