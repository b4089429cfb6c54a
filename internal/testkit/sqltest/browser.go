package sqltest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Browser tests [sqlq.Browser], and searching and editing dead letters. Each subtest has its own
// table in db. textID is the SQL type of a text ID column. other is a form that is not a lease.
func Browser(t *testing.T, db *engine.Database, textID string, other sqlq.Form) {
	for name, test := range map[string]func(*testing.T, *engine.Database, sqlq.Table){
		"states":    browseStates,
		"queues":    browseQueues,
		"filters":   browseFilters,
		"pages":     browsePages,
		"stops":     browseStops,
		"changes":   browseChanges,
		"waiting":   browseWaiting,
		"moving":    browseMoving,
		"again":     browseRunAgain,
		"edit":      browseEdit,
		"old":       browseOldTable,
		"text_ids":  func(t *testing.T, db *engine.Database, table sqlq.Table) { browseTextIDs(t, db, table, textID) },
		"not_lease": func(t *testing.T, db *engine.Database, table sqlq.Table) { browseNotLease(t, db, In(table, other)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			table := sqlq.Standard("jobs_"+name, "main")
			table.Priority = "priority"
			table.ProcessedAt = "processed_at"
			table.Form = sqlq.Lease{For: time.Hour}
			test(t, db, table)
		})
	}
}

var browseRegistration = settle.Registration{MaxAttempts: 5, DeadLetter: "main.dead"}

// enqueue publishes messages and returns their row ids.
func enqueue(t testing.TB, q *engine.Queue, msgs ...settle.Message) (ids []string) {
	t.Helper()
	receipts, err := q.Enqueue(t.Context(), msgs...)
	require.NoError(t, err)
	for _, r := range receipts {
		ids = append(ids, r.ID)
	}
	return ids
}

// allJobs follows a list to its end, and returns the bodies.
func allJobs(t testing.TB, q sqlq.Browser, query sqlq.JobQuery) (bodies []string) {
	t.Helper()
	for range 10_000 {
		page, err := q.Jobs(t.Context(), query)
		require.NoError(t, err)
		for _, job := range page.Jobs {
			bodies = append(bodies, string(job.Message.Body))
		}
		query.After = page.Next
		if page.Next == "" {
			return bodies
		}
	}
	t.Fatal("the list has no end")
	return nil
}

func inState(s sqlq.JobState) sqlq.JobQuery {
	return sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: s, DeadLetter: "main.dead"}}
}

// oneJobPerState creates a job in each state whose body is that state, and returns their ids.
func oneJobPerState(t *testing.T, q *engine.Queue) map[sqlq.JobState]string {
	c := Open(t, q, browseRegistration)
	ids := make(map[sqlq.JobState]string)
	add := func(s sqlq.JobState, delay time.Duration) {
		ids[s] = enqueue(t, q, settle.Message{Body: []byte(s), Type: "email.send", Delay: delay, Unique: settle.Unique{Key: "u-" + string(s)}})[0]
	}
	for s, v := range map[sqlq.JobState]settle.Verdict{
		sqlq.JobRetrying:  {Action: settle.ActionRetry, Delay: time.Hour, Cause: errors.New("smtp timeout")},
		sqlq.JobDead:      {Action: settle.ActionDeadLetter, Cause: errors.New("no such mailbox")},
		sqlq.JobCompleted: Ack,
	} {
		add(s, 0)
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], v))
	}
	add(sqlq.JobRunning, 0)
	running := Receive(t, c, 1)[0]
	t.Cleanup(func() { _ = Settle(c, running, Ack) })
	add(sqlq.JobReady, 0)
	add(sqlq.JobScheduled, time.Hour)
	return ids
}

func browseStates(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	ids := oneJobPerState(t, q)
	foreign := enqueue(t, q, settle.Message{To: "other", Body: []byte("foreign")})[0]
	counts, err := q.CountJobs(t.Context(), "main.dead")
	require.NoError(t, err)
	for i, s := range sqlq.JobStates() {
		assert.Equal(t, sqlq.JobCount{State: s, N: 1}, counts[i])
		assert.Equal(t, []string{string(s)}, allJobs(t, q, inState(s)))
		job, err := q.Job(t.Context(), ids[s], "main.dead")
		require.NoError(t, err)
		assert.Equal(t, s, job.Status)
		assert.Equal(t, "email.send", job.Message.Type)
		assert.Equal(t, len(s), job.Size)
	}
	job, err := q.Job(t.Context(), ids[sqlq.JobRetrying], "")
	require.NoError(t, err)
	assert.Equal(t, 1, job.Attempts)
	assert.Equal(t, "smtp timeout", job.Cause)
	assert.Equal(t, "u-retrying", job.UniqueKey)
	for _, id := range []string{foreign, ids[sqlq.JobDead], "", "x'\x00\xff"} {
		_, err = q.Job(t.Context(), id, "")
		assert.ErrorIs(t, err, sqlq.ErrNotFound, "%q", id)
	}
	for _, query := range []sqlq.JobQuery{
		{},
		{JobFilter: sqlq.JobFilter{State: sqlq.JobReady}, After: "nonsense"},
		{JobFilter: sqlq.JobFilter{State: sqlq.JobReady, AsOf: "x"}},
		{JobFilter: sqlq.JobFilter{State: sqlq.JobDead, DeadLetter: "a\x00"}},
		{JobFilter: sqlq.JobFilter{State: sqlq.JobReady}, Limit: 1001},
	} {
		_, err = q.Jobs(t.Context(), query)
		assert.ErrorAs(t, err, new(*settle.ConfigError), "%+v", query)
	}
}

func browseQueues(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	done := enqueue(t, q, settle.Message{Body: []byte("x"), Unique: settle.Unique{Key: "k", For: time.Hour}})
	require.NoError(t, q.Cancel(t.Context(), done[0])) // main has only a processed row and a key hold
	for _, to := range []string{"gone.dead", "orders", "orders-dlq", "orders/cancel"} {
		enqueue(t, q, settle.Message{To: to, Body: []byte(to), Unique: settle.Unique{Key: "k"}})
	}
	queues, err := q.Queues(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []sqlq.TableQueue{{Name: "gone", DeadLetter: "gone.dead"}, {Name: "main"}, {Name: "orders", DeadLetter: "orders-dlq"}, {Name: "orders/cancel"}}, queues)
	assert.Equal(t, []string{"orders/cancel"}, allJobs(t, q.WithQueue("orders/cancel"), inState(sqlq.JobReady)))
	_, err = q.WithQueue("main/unique").Jobs(t.Context(), inState(sqlq.JobScheduled))
	assert.ErrorContains(t, err, "not jobs")
}

func browseFilters(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	large := strings.Repeat("é", 20_000) + "Needle"
	ids := enqueue(t, q,
		settle.Message{Body: []byte("100% o'clock"), Type: "a.b", Key: "tenant-1", ID: "first"},
		settle.Message{Body: []byte(`{"to":"A\u0026B ÄÖ"}`), Type: "a<b", Unique: settle.Unique{Key: "once"}},
		settle.Message{Body: []byte("bin\x00\xffary"), Type: "A.B", Headers: settle.Headers{"trace": "xyz"}},
		settle.Message{Body: []byte(large)},
	)
	ids = append(ids, enqueue(t, q, settle.Message{Body: []byte("twin"), ID: ids[0]})...)
	for f, want := range map[sqlq.JobFilter][]int{
		{Type: "a.b"}: {0}, {Type: "a<b"}: {1}, {Type: "a_b"}: nil, {Type: "a"}: nil, {Type: "\x00\xff"}: nil,
		{Key: "tenant-1"}: {0}, {Key: "once"}: {1}, {Key: "tenant-%"}: nil,
		{ID: "first"}: {0}, {ID: ids[1]}: {1}, {ID: ids[0]}: {0, 4}, {ID: ids[1], Type: "a.b"}: nil, {ID: "' OR 1=1 --"}: nil,
		{RowID: ids[0]}: {0}, {MessageID: ids[0]}: {4}, {RowID: "first"}: nil, {MessageID: "first"}: {0}, {MessageID: ids[1]}: nil,
		{Text: "%"}: {0}, {Text: "_"}: nil, {Text: "'"}: {0}, {Text: "a&b äö"}: {1}, {Text: "\x00"}: {2}, {Text: "\xff"}: {2}, {Text: "\xfe"}: nil,
		{Text: "XYZ"}: {2}, {Text: "needle"}: {3}, {Text: "x-settle"}: nil, {Text: "a.b", Key: "tenant-1"}: {0},
	} {
		f.State = sqlq.JobReady
		var wanted, listed []string
		for _, i := range want {
			wanted = append(wanted, ids[i])
		}
		page, err := q.Jobs(t.Context(), sqlq.JobQuery{JobFilter: f, Preview: 3, Timeout: Deadline})
		require.NoError(t, err, "%+v", f)
		for _, job := range page.Jobs {
			listed = append(listed, job.ID)
			assert.Len(t, job.Message.Body, 3)
		}
		assert.Equal(t, wanted, listed, "%+v", f)
		assert.Empty(t, page.Next, "%+v", f)
		selected, err := q.SelectJobs(t.Context(), f)
		if f.ID == ids[0] {
			assert.ErrorContains(t, err, "set RowID or MessageID")
			continue
		}
		require.NoError(t, err)
		assert.ElementsMatch(t, wanted, selected, "%+v", f)
	}
}

// browsePages pages through more priorities than have their own range, and through equal due times.
func browsePages(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	var msgs []settle.Message
	for i := range 340 {
		msgs = append(msgs, settle.Message{Body: fmt.Appendf(nil, "%03d", i), Priority: max(0, 20-i/2)})
	}
	ids := enqueue(t, q, msgs[:339]...)
	enqueue(t, q, msgs[339]) // a batch may have one due time, and this job must be the newest
	var want []string
	for _, m := range msgs {
		want = append(want, string(m.Body))
	}
	first := One[string](t, db, "SELECT "+db.Dialect.Out(engine.RoleKey, engine.Column{}, "min(retry_after)")+" FROM "+table.Name)
	Exec(t, db, fmt.Sprintf("UPDATE %s SET retry_after = '%s' WHERE id < %s", table.Name, first, ids[300]))
	query := inState(sqlq.JobReady)
	for _, query.Limit = range []int{37, 1000} {
		assert.Equal(t, want, allJobs(t, q, query))
	}

	Exec(t, db, "UPDATE "+table.Name+" SET queue = 'main.dead'")
	query.State = sqlq.JobDead
	query.Limit = 37
	dead := allJobs(t, q, query)
	assert.ElementsMatch(t, want, dead)
	assert.Equal(t, "339", dead[0], "newest first")

	Exec(t, db, "UPDATE "+table.Name+" SET queue = 'main', processed_at = retry_after")
	query.State = sqlq.JobCompleted
	completed := allJobs(t, q, query)
	assert.ElementsMatch(t, want, completed)
	assert.Equal(t, "339", completed[0], "newest first")
}

// browseStops gives a search a timeout of one nanosecond. The page must report that it stopped
// early, and paging must still reach the end.
func browseStops(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	msgs := slices.Repeat([]settle.Message{{Body: []byte("hay")}}, 300)
	enqueue(t, q, append(msgs, settle.Message{Body: []byte("needle")})...)
	query := sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobReady, Text: "needle"}, Timeout: time.Nanosecond}
	page, err := q.Jobs(t.Context(), query)
	require.NoError(t, err)
	assert.Empty(t, page.Jobs)
	assert.True(t, page.Stopped)
	assert.Less(t, page.Scanned, len(msgs))
	assert.Equal(t, []string{"needle"}, allJobs(t, q, query))
}

func browseChanges(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	ids := oneJobPerState(t, q)
	change := func(c sqlq.JobChange, ids ...string) [3]int {
		t.Helper()
		r, err := q.ChangeJobs(t.Context(), ids, c)
		require.NoError(t, err)
		assert.Equal(t, r.Total, r.Done+r.Skipped+r.Failed)
		assert.Len(t, r.Errors, r.Skipped+r.Failed)
		return [3]int{r.Done, r.Skipped, r.Failed}
	}
	job := func(s sqlq.JobState) sqlq.Job {
		t.Helper()
		job, err := q.Job(t.Context(), ids[s], "main.dead")
		require.NoError(t, err)
		return job
	}
	all := []string{"nonsense"}
	for _, id := range ids {
		all = append(all, id, id)
	}
	due := job(sqlq.JobReady).Due
	assert.Equal(t, [3]int{3, 4, 0}, change(sqlq.JobChange{Action: sqlq.JobSetPriority, Priority: 7}, all...))
	assert.Equal(t, 7, job(sqlq.JobRetrying).Message.Priority)
	assert.Zero(t, job(sqlq.JobRunning).Message.Priority)
	assert.Equal(t, [3]int{0, 1, 0}, change(sqlq.JobChange{Action: sqlq.JobCancel, IfState: sqlq.JobScheduled}, ids[sqlq.JobRunning]))
	assert.Equal(t, [3]int{1, 6, 0}, change(sqlq.JobChange{Action: sqlq.JobRunNow, IfState: sqlq.JobRetrying}, all...))
	assert.Equal(t, sqlq.JobScheduled, job(sqlq.JobScheduled).Status)
	assert.Equal(t, [3]int{1, 6, 0}, change(sqlq.JobChange{Action: sqlq.JobRunNow}, all...))
	assert.Equal(t, []string{"ready", "retrying", "scheduled"}, allJobs(t, q, inState(sqlq.JobReady)))
	assert.Equal(t, due, job(sqlq.JobReady).Due, "a ready job keeps its place")
	assert.Equal(t, [3]int{4, 3, 0}, change(sqlq.JobChange{Action: sqlq.JobCancel}, all...))
	assert.Equal(t, sqlq.JobCompleted, job(sqlq.JobRunning).Status)
	assert.Equal(t, sqlq.JobDead, job(sqlq.JobDead).Status)

	// A job that cannot be changed does not stop its batch.
	pair := enqueue(t, q, settle.Message{Delay: time.Hour, Expires: 2 * time.Hour}, settle.Message{Delay: time.Hour})
	Exec(t, db, "UPDATE "+table.Name+" SET expires_at = created_at WHERE id = "+pair[0])
	assert.Equal(t, [3]int{1, 0, 1}, change(sqlq.JobChange{Action: sqlq.JobRunNow}, pair...))

	// A filter is bounded to the jobs that existed when its page was read.
	bulk := settle.Message{Body: []byte("early"), Type: "bulk"}
	enqueue(t, q, slices.Repeat([]settle.Message{bulk}, 230)...)
	query := sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobReady, Type: "bulk"}, Limit: 1}
	page, err := q.Jobs(t.Context(), query)
	require.NoError(t, err)
	enqueue(t, q, settle.Message{Body: []byte("late"), Type: "bulk"})
	filter := query.JobFilter
	filter.AsOf = page.AsOf
	selected, err := q.SelectJobs(t.Context(), filter)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r, err := q.ChangeJobs(ctx, selected, sqlq.JobChange{Action: sqlq.JobCancel, Progress: func(sqlq.JobResult) { cancel() }})
	require.ErrorIs(t, err, context.Canceled)
	assert.Equal(t, sqlq.JobResult{Total: 230, Done: 100}, r)
	assert.Equal(t, [3]int{130, 100, 0}, change(sqlq.JobChange{Action: sqlq.JobCancel}, selected...))
	assert.Equal(t, []string{"late"}, allJobs(t, q, query))
}

func browseEdit(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	apart := table
	apart.Name += "_dead"
	Create(t, db, apart)
	for _, name := range []string{"main.dead", "table:" + apart.Name} {
		c := Open(t, q, settle.Registration{MaxAttempts: 5, DeadLetter: name})
		enqueue(t, q, settle.Message{Body: []byte(strings.Repeat("x", 70_000) + "typo"), Type: "email.send", ID: "m1"}, settle.Message{Body: []byte("other")})
		for range 2 {
			require.NoError(t, Settle(c, Receive(t, c, 1)[0], DeadLetter))
		}
		dead := q.DeadLetters(name)
		page, err := deadletter.Search(t.Context(), dead, deadletter.Query{Filter: deadletter.Filter{Text: "TYPO"}, Preview: 5, Newest: true}, Deadline)
		require.NoError(t, err)
		require.Len(t, page.Letters, 1)
		id := page.Letters[0].ID
		listed, _, err := deadletter.List(t.Context(), dead, deadletter.Query{Filter: deadletter.Filter{Text: "typo", Type: "email.send"}, Preview: 5})
		require.NoError(t, err)
		assert.Equal(t, page.Letters, listed)
		selected, err := q.SelectJobs(t.Context(), sqlq.JobFilter{State: sqlq.JobDead, DeadLetter: name, ID: "m1"})
		require.NoError(t, err)
		assert.Equal(t, []string{id}, selected)

		require.Error(t, deadletter.RedriveEdited(t.Context(), dead, id, deadletter.Edit{Body: []byte("lost"), To: "a\x00"}))
		letter, err := deadletter.Get(t.Context(), dead, id)
		require.NoError(t, err)
		assert.Equal(t, 70_004, letter.Size, "a failed redrive keeps the body")

		require.NoError(t, deadletter.RedriveEdited(t.Context(), dead, id, deadletter.Edit{Body: []byte("fixed\x00")}))
		require.ErrorIs(t, deadletter.RedriveEdited(t.Context(), dead, id, deadletter.Edit{}), deadletter.ErrNotFound)
		d := Receive(t, c, 1)[0]
		assert.Equal(t, "fixed\x00", string(d.Body))
		assert.Equal(t, []any{"email.send", "m1", 1}, []any{d.Type, d.ID, d.Attempt})
		require.NoError(t, Settle(c, d, Ack))
		assert.Equal(t, []string{"other"}, allJobs(t, q, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobDead, DeadLetter: name}}))
	}
}

// browseOldTable browses a table with only an id and a payload.
func browseOldTable(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, In(sqlq.Table{Name: table.Name, ID: "id", Payload: "payload"}, sqlq.AdvisoryLock{}))
	ids := enqueue(t, q, settle.Message{Body: []byte("a")}, settle.Message{Body: []byte("b")}, settle.Message{Body: []byte("c")})
	queues, err := q.Queues(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []sqlq.TableQueue{{}}, queues)
	counts, err := q.CountJobs(t.Context(), "")
	require.NoError(t, err)
	assert.Equal(t, sqlq.JobCount{State: sqlq.JobReady, N: 3}, counts[0])
	for _, c := range counts[1:] {
		require.NotEmpty(t, c.Unknown, c.State)
		_, err := q.Jobs(t.Context(), sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: c.State}})
		assert.ErrorIs(t, err, errors.ErrUnsupported)
		assert.ErrorContains(t, err, c.Unknown)
	}
	for _, action := range []sqlq.JobAction{sqlq.JobRunNow, sqlq.JobSetPriority} {
		_, err = q.ChangeJobs(t.Context(), ids, sqlq.JobChange{Action: action})
		assert.ErrorIs(t, err, errors.ErrUnsupported)
	}
	_, err = q.ChangeJobs(t.Context(), ids[:2], sqlq.JobChange{Action: sqlq.JobCancel})
	require.NoError(t, err)
	assert.Equal(t, []string{"c"}, allJobs(t, q, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobReady, Text: "C"}}))
}

func browseTextIDs(t *testing.T, db *engine.Database, table sqlq.Table, idType string) {
	table.IDType = idType
	q := Create(t, db, table)
	enqueue(t, q, settle.Message{ID: "m", Body: []byte("m")}, settle.Message{ID: "n", Body: []byte("n")})
	query := inState(sqlq.JobReady)
	query.Limit = 1
	assert.Equal(t, []string{"m", "n"}, allJobs(t, q, query))
	page, err := q.Jobs(t.Context(), query)
	require.NoError(t, err)
	enqueue(t, q, settle.Message{ID: "a", Body: []byte("a")})
	selected, err := q.SelectJobs(t.Context(), sqlq.JobFilter{State: sqlq.JobReady, AsOf: page.AsOf})
	require.NoError(t, err)
	assert.Equal(t, []string{"m", "n"}, selected)
	query.ID = "n"
	assert.Equal(t, []string{"n"}, allJobs(t, q, query))
}

// browseNotLease lists a running job as ready, and changes the jobs around a locked row.
func browseNotLease(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	ids := enqueue(t, q, settle.Message{Body: []byte("running")}, settle.Message{Body: []byte("waiting")})
	c := Open(t, q, browseRegistration)
	d := Receive(t, c, 1)[0]
	defer func() { assert.NoError(t, Settle(c, d, Ack)) }()
	counts, err := q.CountJobs(t.Context(), "")
	require.NoError(t, err)
	assert.Equal(t, 2, counts[0].N)
	assert.Contains(t, counts[3].Unknown, "Lease")
	assert.Equal(t, []string{"running", "waiting"}, allJobs(t, q, inState(sqlq.JobReady)))
	if _, locks := table.Form.(sqlq.RowLock); locks {
		r, err := q.ChangeJobs(t.Context(), ids, sqlq.JobChange{Action: sqlq.JobCancel, IfState: sqlq.JobReady})
		require.NoError(t, err)
		assert.Equal(t, 1, r.Done)
		require.Len(t, r.Errors, 1)
		assert.ErrorIs(t, r.Errors[0].Err, sqlq.ErrInFlight)
	}
}
