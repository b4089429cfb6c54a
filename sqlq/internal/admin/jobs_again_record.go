package admin

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file records that a job has been run again, for [sqlq.JobChange].AsOf.
//
// The record is the hold of a unique key that depends only on the job, so it is written in the copy's
// transaction, and concurrent requests collide on it. A request is stale if the record is newer than its
// AsOf. Otherwise the request moves the old record to another key, and then competes for the free one.

// copyRecord is the row that holds the key of a copy.
type copyRecord struct {
	id             any
	created, until int64
}

// againKey returns the unique key that stands for two texts.
func againKey(first, second string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", first, second))
	return fmt.Sprintf("settle-again:%x", sum[:16])
}

// recordKey returns the key of a job's record. It includes a time, because a later job may get the same ID.
func recordKey(job *sqlq.Job) string {
	return againKey(fmt.Sprint("job of ", job.Published.UnixMicro()), job.ID)
}

// canHold reports whether the table can hold a key of [againKey].
func (j *jobs) canHold(key string) bool {
	return schema.StoresHolds(j.l) && j.l.Misfit(schema.RoleUnique, key) == nil
}

// copyRecords returns the rows that hold some keys of a group, of which there is at least one. It includes those
// whose hold has ended.
func (j *jobs) copyRecords(ctx context.Context, group string, keys ...string) (map[string]copyRecord, error) {
	l := j.l
	args := schema.Args{"group": schema.HoldGroup(group)}
	params := make([]string, len(keys))
	for i, key := range keys {
		name := "again" + strconv.Itoa(i)
		args[name] = key
		params[i] = l.In(schema.RoleUnique, ":"+name)
	}
	created := "0"
	if l.Has(schema.RoleCreatedAt) {
		created = l.Out(schema.RoleCreatedAt, "t")
	}
	text := fmt.Sprintf("SELECT %s, %s, %s, %s FROM %s AS t WHERE %s AND t.%s IN (%s)",
		l.Out(schema.RoleUnique, "t"), l.Out(schema.RoleID, "t"), created, l.Out(schema.RoleRetryAfter, "t"),
		l.Ref(), j.inGroup(), l.Q(schema.RoleUnique), strings.Join(params, ", "))
	found := make(map[string]copyRecord)
	err := j.runOn(ctx, database.Primary(j.q.db), driver.Step{}, text, args, func(rows driver.Rows) error {
		var key string
		var r copyRecord
		err := rows.Scan(&key, &r.id, &r.created, &r.until)
		found[key] = r
		return err
	})
	return found, j.failed("reading which jobs were run again", err)
}

// dropStale skips the jobs that have been run again since JobChange.AsOf, and frees the keys of the other
// copies. The copies have the keys of [recordKey].
func (b *bulkChange) dropStale(ctx context.Context, ids []string, copies []settle.Message) (freshIDs []string, fresh []settle.Message, err error) {
	var keys []string
	for i, id := range ids {
		keys = append(keys, copies[i].Unique.Key, againKey(b.Once, id))
	}
	records, err := b.copyRecords(ctx, b.l.GroupValue, keys...)
	if err != nil {
		return nil, nil, err
	}
	existed, _ := b.parseAsOf(b.AsOf) // RunAgain has checked it
	var older []*schema.Values
	for i, id := range ids {
		key := copies[i].Unique.Key
		record, wasCopied := records[key]
		// A call without AsOf may have applied the same request.
		_, isRepeat := records[againKey(b.Once, id)]
		if isRepeat || wasCopied && !existed(record.id, record.created) {
			b.record(id, errCopied)
			continue
		}
		if wasCopied {
			older = append(older, b.values(schema.Values{ID: record.id, Unique: &schema.UniqueKey{Key: key}, Key: againKey(key, schema.IDText(record.id))}))
		}
		freshIDs = append(freshIDs, id)
		fresh = append(fresh, copies[i])
	}
	return freshIDs, fresh, b.failed("replacing the record of an earlier copy", b.moveRecords(ctx, older))
}

// moveRecords gives each row :id the key :key instead of :unique. It updates the rows, because running
// a job again does not need the DELETE privilege.
func (b *bulkChange) moveRecords(ctx context.Context, records []*schema.Values) error {
	if len(records) == 0 {
		return nil
	}
	l := b.l
	db := b.q.db
	key := l.Q(schema.RoleUnique)
	condition := allOf(l.Q(schema.RoleID)+" = "+l.In(schema.RoleID, ":id"), unindexed(key+" = "+l.In(schema.RoleUnique, ":unique")))
	move, err := schema.CompileStatement(db.Dialect, writeByID(l, []string{key + " = " + l.In(schema.RoleUnique, ":key")}, condition))
	if err != nil {
		return err
	}
	steps := make([]driver.Step, len(records))
	for i, vs := range records {
		steps[i] = driver.Step{SQL: move.SQL, Args: move.Args(vs), ByID: true}
	}
	return database.CommitLimited(ctx, db, func(ex driver.Execer) error { return ex.Batch(database.StatementContext(ctx, db), steps) })
}

// LastCopy implements [action.CopyFinder].
func (t TableJobs) LastCopy(ctx context.Context, job *sqlq.Job) (time.Time, error) {
	j, err := t.Queue.jobs(ctx, "")
	key := recordKey(job)
	if err != nil || !j.canHold(key) {
		return time.Time{}, err
	}
	records, err := j.copyRecords(ctx, j.l.GroupValue, key)
	if record, ok := records[key]; ok && err == nil {
		return timeOf(record.until).Add(-sqlq.RunAgainMemory), nil
	}
	return time.Time{}, err
}
