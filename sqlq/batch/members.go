package batch

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// MemberState selects members as [Counts] divides them.
type MemberState string

// The states of a member.
const (
	MemberPending   MemberState = "pending"
	MemberSucceeded MemberState = "succeeded"
	MemberFailed    MemberState = "failed" // dead, dropped, expired or cancelled
	MemberDead      MemberState = "dead"
	MemberDropped   MemberState = "dropped"
	MemberExpired   MemberState = "expired"
	MemberCancelled MemberState = "cancelled"
	MemberUnknown   MemberState = "unknown"
)

// MemberStates returns all states in display order.
func MemberStates() []MemberState {
	return []MemberState{MemberPending, MemberSucceeded, MemberFailed, MemberDead, MemberDropped, MemberExpired, MemberCancelled, MemberUnknown}
}

// categories has the range of categories that each state selects.
var categories = map[MemberState]struct{ first, last int }{
	"":              {isPending, isUnknown},
	MemberPending:   {isPending, isPending},
	MemberSucceeded: {isSucceeded, isSucceeded},
	MemberFailed:    {isDropped, isCancelled},
	MemberDead:      {isDead, isDead},
	MemberDropped:   {isDropped, isDropped},
	MemberExpired:   {isExpired, isExpired},
	MemberCancelled: {isCancelled, isCancelled},
	MemberUnknown:   {isUnknown, isUnknown},
}

// Member is a job of a batch. Info.Group is its queue, Info.Cause its last error, and Info.Final its
// ending if that is known.
type Member struct {
	sqlq.Info
	// Status is the job's state. A pending member is ready, scheduled, retrying or running.
	Status sqlq.JobState
}

// MemberQuery selects a page of members.
type MemberQuery struct {
	// State selects the members in one state. Empty selects all.
	State MemberState
	// After is the next value of the previous page. Leave it empty for the first page.
	After string
	// Limit is the page size. The default is 100 and the maximum 1,000.
	Limit int
}

// A cursor of members is the table that is being read, followed by the last row id.
const (
	inJobTable  = "j"
	inDeadTable = "d"
)

// Members returns a page of the member jobs in the order of their row ids, and the value of
// MemberQuery.After for the next page. next is empty after the last page.
//
// Members reads the current rows, even after the batch has finished. It omits deleted members, and
// lists redriven ones in their new state. Use [Batch.Status] for the counts, and [Batches.List] for
// the child batches.
func (b *Batch) Members(ctx context.Context, q MemberQuery) (page []Member, next string, err error) {
	wanted, ok := categories[q.State]
	if !ok {
		return nil, "", b.bs.reject("State", fmt.Sprintf("%q is not a state of a member", q.State), fmt.Sprintf("use one of %v", MemberStates()))
	}
	q.Limit = pageSize(q.Limit)
	err = b.bs.runOnPool(ctx, b.doing("listing the members of"), func(ctx context.Context, s *store) error {
		r, err := s.row(ctx, b.id)
		if err != nil {
			return err
		}
		q := q // an outage repeats this function
		page = nil
		next = ""
		if !strings.HasPrefix(q.After, inDeadTable) {
			page, next, err = s.memberPage(ctx, b.id, "", q)
			q.After = ""
		}
		if err != nil || next != "" || r.deadTable == "" || isDead < wanted.first || isDead > wanted.last {
			return err
		}
		q.Limit -= len(page)
		dead, more, err := s.memberPage(ctx, b.id, r.deadTable, q)
		page = append(page, dead...)
		next = more
		return err
	})
	if err != nil {
		return nil, "", err
	}
	return page, next, nil
}

// Failed is like [Batch.Members] with the state [MemberFailed]: it returns a page of the member jobs
// that were dropped, dead-lettered, expired or cancelled. Info.Final names the ending.
func (b *Batch) Failed(ctx context.Context, after string, limit int) (page []sqlq.Info, next string, err error) {
	members, next, err := b.Members(ctx, MemberQuery{State: MemberFailed, After: after, Limit: limit})
	for _, m := range members {
		page = append(page, m.Info)
	}
	return page, next, err
}

// memberPage returns up to q.Limit members from the job table or a dead-letter table.
func (s *store) memberPage(ctx context.Context, id, deadTable string, q MemberQuery) (page []Member, next string, err error) {
	prefix := inJobTable
	category := s.category()
	if deadTable != "" {
		prefix = inDeadTable
		category = fmt.Sprint(isDead)
	}
	wanted := fmt.Sprintf(" AND %s BETWEEN %d AND %d", category, categories[q.State].first, categories[q.State].last)
	if q.State == MemberPending {
		wanted += " AND " + s.column(schema.RoleProcessedAt) + " IS NULL"
	}
	args := schema.Args{"id": id}
	rowID := fmt.Sprintf("COALESCE(%s, %[1]s)", s.column(schema.RoleID)) // the primary key would scan the whole table
	sources := []string{s.members(deadTable, ":id")}
	if q.After != "" && q.After != prefix {
		last, hasPrefix := strings.CutPrefix(q.After, prefix)
		args["after"], err = s.layout.Column(schema.RoleID).ParseID(last)
		if err != nil || !hasPrefix {
			return nil, "", settle.Permanent(s.reject(hook.SettingAfter, fmt.Sprintf("invalid position %.40q", q.After), "pass the next value of the previous page"))
		}
		// The index of batches is not in the order of the ids, so it is read for all members. Most pages are in the next rows.
		all := fmt.Sprintf("%s AND %s > %s", sources[0], rowID, s.layout.In(schema.RoleID, ":after"))
		sources = []string{s.nextRows(deadTable, q.Limit+1), s.nextRows(deadTable, maxSpread*(q.Limit+1)), all}
	}
	var refs []memberRef
	for i := 0; i < len(sources) && len(refs) <= q.Limit; i++ {
		if refs, err = s.refs(ctx, category, fmt.Sprintf("%s%s ORDER BY %s LIMIT %d", sources[i], wanted, rowID, q.Limit+1), args); err != nil {
			return nil, "", err
		}
	}
	if len(refs) > q.Limit {
		refs = refs[:q.Limit]
		next = prefix
		if q.Limit > 0 {
			next += schema.IDText(refs[q.Limit-1].id)
		}
	}
	page, err = s.readMembers(ctx, deadTable, refs)
	return page, next, err
}

// maxSpread is how many rows a page reads for each member before it turns to the index of batches.
const maxSpread = 16

// nextRows selects the members t of the batch :id among the n rows that follow the row :after.
func (s *store) nextRows(deadTable string, n int) string {
	columns := s.stateColumns() + ", " + s.column(schema.RoleFinalState)
	if deadTable != "" { // it need not have the others
		columns = fmt.Sprintf("%s, %s, %s", s.column(schema.RoleID), s.group(), s.column(schema.RoleBatch))
	}
	table := schema.QuotedName(s.db.Dialect, s.layout.Place(), cmp.Or(deadTable, s.layout.Name))
	return fmt.Sprintf("(SELECT %s FROM %s AS t WHERE %s > %s ORDER BY %[3]s LIMIT %[5]d) AS t WHERE %s = :id",
		columns, table, s.column(schema.RoleID), s.layout.In(schema.RoleID, ":after"), n, s.column(schema.RoleBatch))
}

// memberRef identifies a member.
type memberRef struct {
	id       any
	queue    string
	category int
}

// refs returns the members t that from selects.
func (s *store) refs(ctx context.Context, category, from string, args schema.Args) (found []memberRef, err error) {
	text := fmt.Sprintf("SELECT %s, %s, %s FROM %s", s.layout.Out(schema.RoleID, "t"), s.group(), category, from)
	err = s.query(ctx, s.db.DB, text, args, func(rows driver.Rows) error {
		var ref memberRef
		err := rows.Scan(&ref.id, &ref.queue, &ref.category)
		found = append(found, ref)
		return err
	})
	return found, err
}

// queue returns a queue of the job table, or of a dead-letter table. The store keeps it, so that it reads the
// table's columns once.
func (s *store) queue(deadTable, name string) *engine.Queue {
	key := [2]string{deadTable, name}
	q, ok := s.queues.Load(key)
	if !ok {
		t := s.Table()
		t.Name = cmp.Or(deadTable, t.Name)
		t.GroupValue = cmp.Or(name, t.GroupValue)
		q, _ = s.queues.LoadOrStore(key, engine.NewQueue(s.db, t))
	}
	return q.(*engine.Queue)
}

// readMembers returns the members that still exist, with one query for each of their queues.
func (s *store) readMembers(ctx context.Context, deadTable string, refs []memberRef) (all []Member, err error) {
	ids := make(map[string][]any)
	for _, ref := range refs {
		ids[ref.queue] = append(ids[ref.queue], ref.id)
	}
	infos := make(map[string]*sqlq.Info, len(refs))
	for queue, ids := range ids {
		found, err := s.queue(deadTable, queue).TableJobs().(admin.TableJobs).Queue.GetAll(ctx, ids)
		if err != nil {
			return nil, err
		}
		for i := range found {
			infos[found[i].ID] = &found[i]
		}
	}
	for _, ref := range refs {
		info := infos[schema.IDText(ref.id)]
		if info == nil {
			continue
		}
		if ref.category != isPending {
			info.Final = finalStates[ref.category]
			info.State = sqlq.StateCompleted
		}
		if ref.category == isDead {
			info.State = sqlq.StateDead
		}
		all = append(all, Member{*info, jobState(info)})
	}
	return all, nil
}

func jobState(info *sqlq.Info) sqlq.JobState {
	switch info.State {
	case sqlq.StateReady:
		return sqlq.JobReady
	case sqlq.StateInFlight:
		return sqlq.JobRunning
	case sqlq.StateCompleted:
		return sqlq.JobCompleted
	case sqlq.StateDead, sqlq.StateElsewhere:
		return sqlq.JobDead
	}
	if info.Attempts > 0 {
		return sqlq.JobRetrying
	}
	return sqlq.JobScheduled
}
