package admin

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file maintains the holds of settle.UniqueWhileKept; see [schema.KeptKey]. A hold commits together with its
// job, and gets a new token for each job. It is therefore stale if a later read finds no job with its token.

// keptHold is a hold that has not expired. The zero value stands for none.
type keptHold struct {
	id              any
	key, token, job string
	isLive          bool // its job exists
}

// header returns the expression for a header of the row t.
func (j *jobs) header(name string) string {
	return j.q.db.Dialect.Header(j.l.Column(schema.RoleHeaders), "t."+j.l.Q(schema.RoleHeaders), name)
}

// readHolds returns the holds t that a query finds. rest follows its first condition.
func (j *jobs) readHolds(ctx context.Context, ex driver.Execer, rest string, args schema.Args) (holds []keptHold, err error) {
	l := j.l
	text := fmt.Sprintf("SELECT %s, %s, %s, %s FROM %s AS t WHERE %s AND %s", l.Out(schema.RoleID, "t"), l.Out(schema.RoleUnique, "t"),
		j.header(schema.HoldHeader), j.header(schema.HolderHeader), l.Ref(), unindexed(l.HoldLasts()), rest)
	err = j.runOn(ctx, ex, driver.Step{}, text, args, func(rows driver.Rows) error {
		var hold keptHold
		var token, job sql.NullString
		err := rows.Scan(&hold.id, &hold.key, &token, &job)
		hold.token, hold.job = token.String, job.String
		holds = append(holds, hold)
		return err
	})
	return holds, err
}

// readHold returns the hold of a key, without checking its job.
func (j *jobs) readHold(ctx context.Context, ex driver.Execer, key schema.StoredKey, lock rowLock) (keptHold, error) {
	holds, err := j.readHolds(ctx, ex, j.l.HasKey(":group")+string(lock), schema.Args{"group": key.Group, "unique": key.Key})
	if err != nil || len(holds) == 0 {
		return keptHold{}, err
	}
	return holds[0], nil
}

// readTokens returns the tokens of some holds or jobs, by the text of their ids.
func (j *jobs) readTokens(ctx context.Context, ex driver.Execer, ids []any, lock rowLock) (map[string]string, error) {
	tokens := make(map[string]string, len(ids))
	err := j.readByID(ctx, ex, ids, []string{j.l.Out(schema.RoleID, "t"), j.header(schema.HoldHeader)}, lock, func(rows driver.Rows) error {
		var id any
		var link sql.NullString
		err := rows.Scan(&id, &link)
		tokens[schema.IDText(id)], _, _ = strings.Cut(link.String, " ")
		return err
	})
	return tokens, err
}

// checkJobs sets isLive in each hold.
func (j *jobs) checkJobs(ctx context.Context, ex driver.Execer, holds []keptHold) error {
	var ids []string
	for _, hold := range holds {
		if hold.job != "" {
			ids = append(ids, hold.job)
		}
	}
	tokens, err := j.readTokens(ctx, ex, j.l.ParseIDs(ids), noLock)
	for i, hold := range holds {
		holds[i].isLive = hold.token != "" && tokens[hold.job] == hold.token
	}
	return err
}

// checkJob is checkJobs for one hold.
func (j *jobs) checkJob(ctx context.Context, ex driver.Execer, hold keptHold) (keptHold, error) {
	holds := []keptHold{hold}
	err := j.checkJobs(ctx, ex, holds)
	return holds[0], err
}

// findKept returns the hold of a key, and whether its job exists. It takes no lock.
func (j *jobs) findKept(ctx context.Context, ex driver.Execer, key schema.StoredKey) (keptHold, error) {
	hold, err := j.readHold(ctx, ex, key, noLock)
	if err != nil {
		return hold, err
	}
	return j.checkJob(ctx, ex, hold)
}

// FindUniqueIn returns the row id of the message that has a unique key, with the scope UniqueWhileKept or else in its
// own row.
func (q *Queue) FindUniqueIn(ctx context.Context, ex driver.Execer, key string) (string, error) {
	j, err := q.anyJobsOn(ctx, ex)
	if err != nil {
		return "", err
	}
	stored := schema.StoredKey{Group: schema.HoldGroup(j.l.GroupValue), Key: schema.KeptKey(key)}
	if j.canHold(stored.Key) && j.l.Has(schema.RoleHeaders) {
		if hold, err := j.findKept(ctx, ex, stored); hold.isLive || err != nil {
			return hold.job, j.failed(fmt.Sprintf("unique key %q", key), err)
		}
	}
	info, err := q.GetUniqueIn(ctx, ex, key)
	return info.ID, err
}

// LinkHold stores the id of a job in the hold that tx has just taken for it.
func (q *Queue) LinkHold(ctx context.Context, tx driver.Execer, key schema.StoredKey, job any) error {
	j, err := q.anyJobsOn(ctx, tx)
	if err != nil {
		return err
	}
	hold, err := j.readHold(ctx, tx, key, noLock)
	if err != nil {
		return err
	}
	if hold.id == nil || job == nil {
		return errors.New("the table hides the new job or the hold of its key; check its triggers and policies")
	}
	l := j.l
	headers, err := json.Marshal(map[string]string{schema.HoldHeader: hold.token, schema.HolderHeader: schema.IDText(job)})
	if err != nil {
		return err
	}
	text := writeByID(l, []string{l.Q(schema.RoleHeaders) + " = " + l.In(schema.RoleHeaders, ":headers")}, j.hasID())
	return j.writeRows(ctx, tx, []rowWrite{{text: text, args: schema.Args{"id": hold.id, "headers": string(headers)}, least: 1}})
}

func (j *jobs) hasID() string { return j.l.Q(schema.RoleID) + " = " + j.l.In(schema.RoleID, ":id") }

// KeptBy returns the id of the job that keeps a key. If there is none, it returns "", and lets a stale hold
// expire, so that the next insert takes it over. mayBeHidden reports that tx has locked the hold, but that
// its snapshot may lack it.
func (q *Queue) KeptBy(ctx context.Context, tx driver.Execer, key schema.StoredKey, mayBeHidden bool) (string, error) {
	j, err := q.anyJobsOn(ctx, tx)
	if err != nil {
		return "", err
	}
	hold, err := j.findKept(ctx, tx, key)
	if err == nil && mayBeHidden && !hold.isLive {
		hold, err = j.reveal(ctx, tx, key, hold)
	}
	if err != nil || hold.isLive || hold.id == nil {
		return hold.job, err
	}
	l := j.l
	ended := l.Q(schema.RoleRetryAfter) + " = " + q.db.Dialect.AddHours(q.db.Dialect.Now(l.Column(schema.RoleRetryAfter)), -1)
	token := q.db.Dialect.Header(l.Column(schema.RoleHeaders), l.Q(schema.RoleHeaders), schema.HoldHeader)
	text := writeByID(l, []string{ended}, allOf(j.hasID(), token+" = :token"))
	return "", j.writeRows(ctx, tx, []rowWrite{{text: text, args: schema.Args{"id": hold.id, "token": hold.token}}})
}

// reveal returns the current hold of a key, of which tx has seen an older state. It adds that hold and its job to the
// snapshot of tx, so that the caller can go on to find, read and signal the job.
//
// InnoDB shows a transaction the rows that it has changed, so reveal changes both and restores them. Locking reads
// would not do for the caller, because those of an absent row lock a gap, and concurrent publishers then deadlock.
func (j *jobs) reveal(ctx context.Context, tx driver.Execer, key schema.StoredKey, seen keptHold) (keptHold, error) {
	current, err := j.readHold(ctx, tx, key, waitForLock)
	if err != nil || current.id == nil || current.token == seen.token {
		return current, err
	}
	var writes []rowWrite
	for _, id := range append(j.l.ParseIDs([]string{current.job}), current.id) {
		for _, change := range []string{"%s = %[1]s + 1", "%s = %[1]s - 1"} {
			text := writeByID(j.l, []string{fmt.Sprintf(change, j.l.Q(schema.RoleAttempt))}, j.hasID())
			writes = append(writes, rowWrite{text: text, args: schema.Args{"id": id}})
		}
	}
	if err := j.writeRows(ctx, tx, writes); err != nil {
		return current, err
	}
	return j.checkJob(ctx, tx, current)
}

// minStaleHolds is how many stale holds a page needs for a sweep to read the next one.
const minStaleHolds = sweepPage / 10

// SweepHolds deletes stale holds of the queue. It starts at a random key, so that processes share the work, and ends
// at the first full page that has few stale holds. The keys are digests, so that page stands for all.
func (q *Queue) SweepHolds(ctx context.Context) error {
	after := schema.KeptKey(schema.NewID())
	for hasWrapped := false; ; {
		holds, deleted, err := q.sweepHoldsAfter(ctx, after)
		isLast := len(holds) < sweepPage
		switch {
		case err != nil, isLast && hasWrapped, !isLast && deleted < minStaleHolds:
			return err
		case isLast:
			after = schema.KeptKeyPrefix
			hasWrapped = true
		default:
			after = holds[len(holds)-1].key
		}
	}
}

// sweepHoldsAfter returns the page of holds that follows a key, and how many of them it has deleted.
func (q *Queue) sweepHoldsAfter(ctx context.Context, after string) (holds []keptHold, deleted int, err error) {
	ctx, end := database.Admit(ctx, q.db, admission.Purge, q.table.Name, purgeTimeout)
	defer end()
	j, err := q.anyJobsOn(ctx, q.db.DB)
	if err != nil {
		return nil, 0, err
	}
	l := j.l
	page := fmt.Sprintf("%s AND t.%s > %s AND t.%[2]s < %[4]s ORDER BY t.%[2]s LIMIT %[5]d",
		j.inGroup(), l.Q(schema.RoleUnique), l.In(schema.RoleUnique, ":after"), l.In(schema.RoleUnique, ":end"), sweepPage)
	args := schema.Args{"group": schema.HoldGroup(l.GroupValue), "after": after, "end": schema.KeptKeyPrefix + "g"}
	if holds, err = j.readHolds(ctx, database.Primary(q.db), page, args); err == nil {
		err = j.checkJobs(ctx, database.Primary(q.db), holds)
	}
	// A collation may sort a key of Unique.For into the range.
	stale := slices.DeleteFunc(slices.Clone(holds), func(h keptHold) bool { return h.isLive || !strings.HasPrefix(h.key, schema.KeptKeyPrefix) })
	if err == nil && len(stale) > 0 {
		err = database.Paced(ctx, q.db, func() error {
			return database.CommitLimited(ctx, q.db, func(tx driver.Execer) (err error) {
				deleted, err = j.deleteHolds(ctx, tx, stale)
				return err
			})
		})
	}
	return holds, deleted, j.failed("deleting the unique keys of deleted jobs", err)
}

// deleteHolds deletes stale holds, except those that a publisher has locked or taken over.
func (j *jobs) deleteHolds(ctx context.Context, tx driver.Execer, stale []keptHold) (int, error) {
	ids := make([]any, len(stale))
	for i, hold := range stale {
		ids[i] = hold.id
	}
	tokens, err := j.readTokens(ctx, tx, ids, skipLocked)
	if err != nil {
		return 0, err
	}
	var writes []rowWrite
	for _, hold := range stale {
		if token, isLocked := tokens[schema.IDText(hold.id)]; isLocked && token == hold.token {
			writes = append(writes, rowWrite{text: writeByID(j.l, nil, j.hasID()), args: schema.Args{"id": hold.id}, least: 1})
		}
	}
	return len(writes), j.writeRows(ctx, tx, writes)
}
