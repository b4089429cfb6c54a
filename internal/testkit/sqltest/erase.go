package sqltest

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Erase tests deleting jobs. Each subtest has its own table in db. locks are the forms other than a lease.
func Erase(t *testing.T, db *engine.Database, locks ...sqlq.Form) {
	for name, test := range map[string]func(*testing.T, *engine.Database, sqlq.Table){
		"states":     eraseEveryState,
		"one_state":  eraseOneState,
		"empty":      eraseRejectsEmptyFilter,
		"keys":       eraseFreesKeys,
		"dead_table": eraseDeadTable,
		"shared":     eraseFromSharedGroup,
		"by_id":      eraseByID,
		"rejected":   eraseRejectedRow,
		"literal":    eraseByLiteralValue,
		"ambiguous":  eraseByAmbiguousID,
		"followers":  eraseFollowers,
		"endless":    eraseEndlessFollowers,
		"confirmed":  eraseConfirmedJobs,
		"missed":     eraseFollowerOfMissedJob,
		"many":       eraseMany,
		"locks": func(t *testing.T, db *engine.Database, table sqlq.Table) {
			for i, form := range locks {
				eraseSparesLockedJob(t, db, In(sqlq.Standard(fmt.Sprint(table.Name, i), "main"), form))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			table := sqlq.Jobs("erase_"+name, "main")
			table.Form = sqlq.Lease{For: time.Hour}
			test(t, db, table)
		})
	}
}

func rowsIn(t *testing.T, db *engine.Database, table string) int {
	t.Helper()
	return One[int](t, db, "SELECT count(*) FROM "+table)
}

func deleteJobs(t *testing.T, q *engine.Queue, f sqlq.JobFilter) (deleted int) {
	t.Helper()
	r, err := q.DeleteJobs(t.Context(), f)
	require.NoError(t, err)
	assert.Equal(t, sqlq.JobResult{Total: r.Done, Done: r.Done}, r)
	return r.Done
}

func eraseEveryState(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	ids := oneJobPerState(t, q)
	kept := enqueue(t, q, settle.Message{Type: "email.sent"}, settle.Message{To: "other", Type: "email.send"})
	assert.Zero(t, deleteJobs(t, q, sqlq.JobFilter{ID: kept[1]}), "it is in another queue")
	assert.Equal(t, 1, deleteJobs(t, q, sqlq.JobFilter{ID: ids[sqlq.JobCompleted]}))

	r, err := q.DeleteJobs(t.Context(), sqlq.JobFilter{Type: "email.send"})
	require.ErrorIs(t, err, sqlq.ErrInFlight)
	assert.Equal(t, sqlq.JobResult{Total: 5, Done: 4, Skipped: 1, Errors: []sqlq.JobError{{ID: ids[sqlq.JobRunning], Skipped: true, Err: sqlq.ErrInFlight}}}, r)
	assert.Equal(t, 3, rowsIn(t, db, table.Name))
	assert.Equal(t, []string{"running"}, allJobs(t, q, inState(sqlq.JobRunning)))
}

func eraseOneState(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	oneJobPerState(t, q)
	assert.Zero(t, deleteJobs(t, q, sqlq.JobFilter{State: sqlq.JobCompleted, Final: sqlq.FinalDropped}))
	assert.Equal(t, 1, deleteJobs(t, q, sqlq.JobFilter{State: sqlq.JobWaiting, Failed: true}))
	assert.Equal(t, 2, deleteJobs(t, q, sqlq.JobFilter{State: sqlq.JobWaiting}))
	assert.Equal(t, 1, deleteJobs(t, q, sqlq.JobFilter{State: sqlq.JobDead}))
	assert.Equal(t, 1, deleteJobs(t, q, sqlq.JobFilter{State: sqlq.JobCompleted}))
	assert.Equal(t, 1, rowsIn(t, db, table.Name))
}

func eraseRejectsEmptyFilter(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	enqueue(t, q, settle.Message{Body: []byte("a b")})
	for _, f := range []sqlq.JobFilter{{}, {DeadLetter: "main.dead", AsOf: "9"}, {Text: " "}, {State: "all"}, {Failed: true}, {Argument: "a"}} {
		_, err := q.DeleteJobs(t.Context(), f)
		assert.ErrorAs(t, err, new(*settle.ConfigError), "%+v", f)
	}
	_, err := q.DeleteJobsIn(t.Context(), nil, sqlq.JobFilter{Text: "a"})
	assert.ErrorContains(t, err, "the transaction is nil")
	assert.Equal(t, 1, rowsIn(t, db, table.Name))
}

func eraseFreesKeys(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	period := settle.Message{Key: "ann", Unique: settle.Unique{Key: "period", For: time.Hour}}
	waiting := settle.Message{Key: "ann", Unique: settle.Unique{Key: "waiting"}}
	enqueue(t, q, period)
	c := Open(t, q, browseRegistration)
	require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack))
	enqueue(t, q, waiting)

	assert.Zero(t, deleteJobs(t, q, sqlq.JobFilter{Key: "period"}), "a held key is no job")
	assert.Equal(t, 2, deleteJobs(t, q, sqlq.JobFilter{Key: "ann"}))
	receipts, err := q.Enqueue(t.Context(), period, waiting)
	require.NoError(t, err)
	assert.True(t, receipts[0].Duplicate)
	assert.False(t, receipts[1].Duplicate)
}

func eraseDeadTable(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	apart := table
	apart.Name += "_dead"
	Create(t, db, apart)
	name := "table:" + apart.Name
	c := Open(t, q, settle.Registration{MaxAttempts: 5, DeadLetter: name})
	for _, key := range []string{"ann", "ann", "bob", "cy"} {
		enqueue(t, q, settle.Message{Key: key, Type: key})
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionDeadLetter, Cause: errors.New("no")}))
	}
	enqueue(t, q, settle.Message{Key: "ann"}, settle.Message{Key: "bob"})

	assert.Equal(t, 3, deleteJobs(t, q, sqlq.JobFilter{Key: "ann", DeadLetter: name}))
	assert.Equal(t, 1, deleteJobs(t, q, sqlq.JobFilter{Key: "bob", State: sqlq.JobDead, DeadLetter: name}))
	last, err := q.SelectJobs(t.Context(), sqlq.JobFilter{State: sqlq.JobDead, DeadLetter: name})
	require.NoError(t, err)
	r, err := q.ChangeJobs(t.Context(), last, sqlq.JobChange{Action: sqlq.JobDelete, IfState: sqlq.JobDead, DeadLetter: name})
	require.NoError(t, err)
	assert.Equal(t, 1, r.Done)
	assert.Equal(t, [2]int{1, 0}, [2]int{rowsIn(t, db, table.Name), rowsIn(t, db, apart.Name)})
}

func eraseFromSharedGroup(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	other := table
	other.GroupValue = "other"
	for _, from := range []*engine.Queue{q, engine.NewQueue(db, other)} {
		c := Open(t, from, settle.Registration{MaxAttempts: 5, DeadLetter: "rejected"})
		for _, key := range []string{"ann", "bob", "cy"} {
			enqueue(t, from, settle.Message{Key: key})
			require.NoError(t, Settle(c, Receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionDeadLetter, Cause: errors.New("no")}))
		}
	}
	for _, f := range []sqlq.JobFilter{{Key: "ann"}, {Key: "bob", DeadLetter: "rejected"}, {State: sqlq.JobDead, DeadLetter: "rejected"}} {
		assert.Equal(t, 1, deleteJobs(t, q, f), "each dead letter records its queue: %+v", f)
	}
	assert.Equal(t, 3, rowsIn(t, db, table.Name))
}

func eraseByID(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	all := append(enqueue(t, q, settle.Message{To: "other"}), "999999", "no id")
	for _, id := range oneJobPerState(t, q) {
		all = append(all, id)
	}
	for _, step := range []struct {
		change sqlq.JobChange
		want   int
	}{
		{sqlq.JobChange{IfState: sqlq.JobCompleted}, 1},
		{sqlq.JobChange{}, 3},
		{sqlq.JobChange{DeadLetter: "main.dead"}, 1},
	} {
		step.change.Action = sqlq.JobDelete
		r, err := q.ChangeJobs(t.Context(), all, step.change)
		require.NoError(t, err)
		assert.Equal(t, [3]int{len(all), step.want, len(all) - step.want}, [3]int{r.Total, r.Done, r.Skipped}, "%+v", step.change)
	}
	assert.Equal(t, 2, rowsIn(t, db, table.Name))
}

func eraseRejectedRow(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	ids := enqueue(t, q, slices.Repeat([]settle.Message{{Key: "ann"}}, 9)...)
	if db.OneWriter {
		Exec(t, db, fmt.Sprintf("CREATE TRIGGER erase_keep BEFORE DELETE ON %s WHEN OLD.id = %s BEGIN SELECT RAISE(IGNORE); END", table.Name, ids[3]))
	} else {
		Exec(t, db, fmt.Sprintf("CREATE TABLE erase_refs (job bigint, FOREIGN KEY (job) REFERENCES %s (id))", table.Name))
		Exec(t, db, "INSERT INTO erase_refs VALUES ("+ids[3]+")")
	}
	r, err := q.DeleteJobs(t.Context(), sqlq.JobFilter{Key: "ann"})
	assert.ErrorContains(t, err, "1 of 9 jobs could not be deleted; job "+ids[3])
	assert.Equal(t, [2]int{8, 1}, [2]int{r.Done, r.Failed})
	assert.Equal(t, 1, rowsIn(t, db, table.Name))
}

func eraseMany(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	const n = 2500
	enqueue(t, q, slices.Repeat([]settle.Message{{Body: []byte(`{"Customer":7}`)}, {Body: []byte(`{"Customer":77}`)}}, n)...)
	large := `{"Text":"` + strings.Repeat("x", 70_000) + `","Customer":7}`
	enqueue(t, q, settle.Message{Body: []byte(large)})
	assert.Equal(t, n+1, deleteJobs(t, q, sqlq.JobFilter{Argument: "Customer=7"}))
	assert.Equal(t, n, rowsIn(t, db, table.Name))
}

func eraseSparesLockedJob(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	enqueue(t, q, settle.Message{Key: "ann"})
	c := Open(t, q, settle.Registration{})
	running := Receive(t, c, 1)[0]
	enqueue(t, q, settle.Message{Key: "ann"}, settle.Message{Key: "ann", Delay: time.Hour})
	r, err := q.DeleteJobs(t.Context(), sqlq.JobFilter{Key: "ann"})
	assert.ErrorIs(t, err, sqlq.ErrInFlight, "%T", table.Form)
	assert.Equal(t, [2]int{2, 1}, [2]int{r.Done, r.Skipped}, "%T", table.Form)
	assert.NoError(t, Settle(c, running, Ack))
}

// Dump returns the values of all rows of a table as text.
func Dump(t *testing.T, db *engine.Database, table string) string {
	t.Helper()
	rows, err := db.DB.Query(t.Context(), "SELECT * FROM "+table)
	require.NoError(t, err)
	defer func() { assert.NoError(t, rows.Close()) }()
	layout, err := db.Dialect.Found(t.Context(), db.DB, "", table)
	require.NoError(t, err)
	var text strings.Builder
	for rows.Next() {
		values := make([]any, len(layout))
		dest := make([]any, len(values))
		for i := range values {
			dest[i] = &values[i]
		}
		require.NoError(t, rows.Scan(dest...))
		fmt.Fprintf(&text, "%s\n", values)
	}
	require.NoError(t, rows.Err())
	return text.String()
}
