package consume

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// row is one delivery. It embeds the settle.Delivery, so that both take one allocation.
type row struct {
	settle.Delivery

	// flight is the state that changes while several goroutines know the row. What a settlement
	// keeps between its tries is in [tries].
	flight inflight.Row[*row, tries]

	// The receiver sets these before the delivery starts, and they never change afterwards.
	sess        *core
	id          any
	due         int64
	priority    int64
	unique      string    // its unique key at the claim
	batch       string    // the id of its job batch, or empty
	named       bool      // its publisher set Message.ID
	noPriority  bool      // its Priority column is NULL
	resumed     bool      // it has an expiry, and had stored a step before this claim
	ordered     bool      // it belongs to a sequence of a FIFO queue
	deadMember  bool      // it is a dead letter, and a member of a job batch
	gated       bool      // its claim kept the [driver.Gate] for the handler's transaction
	processLock string    // the name of its process lock, if any
	pinned      *pinned   // its dedicated connection, or nil
	tx          *openTx   // the handler's transaction on a single-writer database, or nil
	recorder    *recorder // nil unless the table has the job record

	handler    *database.HandlerContext // set by the handler that has its transaction, and read by an ack
	dbLock     any                      // its advisory lock in the database; guarded by advisoryLock.mu
	holdsBack  bool                     // it is counted in prefetcher.suspects; guarded by prefetcher.mu
	prefetched atomic.Bool              // the prefetcher has claimed it, and Receive has not returned it
	progressed atomic.Bool              // see [row.NoteProgress]
	usesSteps  atomic.Bool              // its handler has called a step or a wait
	synced     bool                     // SyncClaim was called; only its worker uses this
}

func (r *row) standing() inflight.Standing { return r.flight.State().Standing }

// As gives access to the backend-specific view of the row.
func (r *row) As(target any) bool {
	t, ok := target.(*sqlq.Row)
	if !ok {
		return false
	}
	table := &r.sess.layout.Table
	*t = sqlq.Row{ID: r.id, Table: table.Name, Group: table.GroupValue, Priority: r.priority, Batch: r.batch}
	if r.due > 0 {
		t.RetryAfter = time.UnixMicro(r.due)
	}
	return true
}

// collect reads all rows of a claim, in any order.
func (s *core) collect(into []*row, rows driver.Rows, scan *schema.Scanner) ([]*row, error) {
	dest := scan.Dest
	if s.layout.Statements.Claim != "" {
		dest = scan.CustomClaimDest(rows)
	}
	for rows.Next() {
		*scan = schema.Scanner{Dest: scan.Dest, Roles: scan.Roles}
		if err := rows.Scan(dest...); err != nil {
			err = s.unreadable(rows, scan.Roles, dest, err)
			_ = rows.Close()
			return into, fmt.Errorf("reading a claimed row: %w", err)
		}
		into = append(into, s.newRow(scan))
	}
	err := rows.Err()
	closed := rows.Close()
	if err == nil {
		err = closed
	}
	return into, err
}

func (s *core) newRow(scan *schema.Scanner) *row {
	r := &row{sess: s, id: scan.ID, due: scan.Due, priority: scan.Priority.Int64, unique: scan.Unique.String, batch: scan.Batch.String}
	r.flight.Init(&s.inFlight, r, scan.ID, scan.Attempt, scan.Token)
	r.Native = r
	r.noPriority = !scan.Priority.Valid && s.layout.Has(schema.RolePriority)
	if s.stmts.Progress != nil {
		r.recorder = &recorder{row: r}
	}
	r.ordered = s.layout.FIFO && (scan.Key.Valid || !s.layout.Has(schema.RoleKey))
	r.ID = schema.IDText(scan.ID)
	r.Key = scan.Key.String
	r.Body = scan.Payload
	r.Snoozes = scan.SnoozeCount()
	r.Crashes = scan.CrashCount()
	if scan.Created > 0 && scan.Created < math.MaxInt64 {
		r.Published = time.UnixMicro(scan.Created)
	}
	r.setExpiry(scan.Expires)
	if s.layout.Has(schema.RoleAttempt) {
		r.Attempt = int(scan.Attempt)
		if !s.layout.Locked() {
			r.Attempt-- // the claim counted it
		}
	}
	if len(scan.Headers) > 0 {
		h, err := schema.StoredHeaders(scan.Headers)
		if err != nil {
			s.reg.Logger.Error("message has unreadable headers", "id", r.ID, "error", err,
				"hint", "the Headers column must hold a JSON object; the handler gets its text in the header "+sqlq.HeaderUnreadable)
		}
		if id := schema.TakeHeader(h, sqlq.MessageIDHeader); id != "" {
			r.ID = id
			r.named = true
		}
		r.CorrelationID = schema.TakeHeader(h, settle.HeaderCorrelationID)
		r.Type = schema.TakeHeader(h, settle.HeaderType)
		r.ContentType = schema.TakeHeader(h, settle.HeaderContentType)
		r.ContentEncoding = schema.TakeHeader(h, settle.HeaderContentEncoding)
		r.ReplyTo = schema.TakeHeader(h, settle.HeaderReplyTo)
		r.deadMember = r.batch != "" && h[schema.OriginHeader] != nil
		if link := schema.TakeHeader(h, schema.HoldHeader); schema.IsKeptLink(link) && h[schema.OriginHeader] == nil {
			s.claimedKept(r)
		}
		delete(h, schema.OriginHeader)
		delete(h, schema.UniqueHeader)
		if len(h) > 0 {
			r.Headers = h
		}
	}
	return r
}

// CommitsWithAck implements database.Transactional.
func (r *row) CommitsWithAck() bool { return r.sess.transactional }

// sortRows sorts rows into claim order, which an UPDATE need not preserve in its result.
func sortRows(rows []*row) {
	if len(rows) < 2 {
		return
	}
	slices.SortFunc(rows, func(a, b *row) int {
		return cmp.Or(cmp.Compare(b.priority, a.priority), cmp.Compare(a.due, b.due), schema.CompareIDs(a.id, b.id))
	})
}

// unreadable returns the error for a row with a value that cannot be scanned for its role.
func (s *core) unreadable(rows driver.Rows, roles []schema.Role, into []any, err error) error {
	reason := "an unreadable value"
	for i, r := range roles[:min(len(roles), len(into))] {
		dest := make([]any, len(into))
		for n := range dest {
			dest[n] = new(any)
		}
		if dest[i] = into[i]; rows.Scan(dest...) != nil {
			reason = fmt.Sprintf("an unreadable value in column %q", s.layout.ColumnName(r))
			break
		}
	}
	return &settle.RefusedError{Reason: reason, Err: err}
}

// without returns the ids that belong to none of the rows.
func without(ids []any, rows []*row) []any {
	return slices.DeleteFunc(slices.Clone(ids), func(id any) bool {
		return slices.ContainsFunc(rows, func(r *row) bool { return schema.MapKey(r.id) == schema.MapKey(id) })
	})
}

// lostRow returns the error of a delivery whose row another consumer has taken.
func lostRow(source string, id any) error {
	return fmt.Errorf("%s: row %v: %w", source, schema.IDText(id), settle.ErrLeaseLost)
}
