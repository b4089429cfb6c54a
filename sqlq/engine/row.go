package engine

import (
	"cmp"
	"database/sql"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// row is one delivery: one allocation, with the settle.Delivery inside it.
type row struct {
	settle.Delivery
	sess        *core
	id          any
	attempt     int64 // what the column holds while the row is in work
	token       any   // what LockedUntil holds
	first       any   // what it held when the row was claimed; renewals reckon from there, so that rounding does not add up
	due         int64
	priority    int64
	processLock string          // the name of its advisory lock, if this process holds that
	dbLock      any             // its advisory lock, if the database holds that
	pinned      *pinned         // the connection it has to itself; nil: none
	asks        int             // how often the runtime was let ask again for its attempt to be counted
	fit         fit             // how much of a cause its verdicts take with them
	waits       bool            // for a lock of somebody else's, when it was last to be settled
	failed      int64           // how much the database had taken when it first failed by itself, and one; 0: it has not
	handler     *handlerContext // of the handler that has its transaction; nil: none
	accepted    bool            // the request to cancel its message is
	gated       bool            // its claim has kept the gate for its handler's transaction

	// What follows is guarded by the mutex of the session's work.
	claimed    time.Duration // when token was true, since the session began
	firstAt    time.Duration // when first was
	next, prev *row          // in the order of renewal
	state      rowState
	unsure     bool   // a settlement of it may have been committed
	proposed   []any  // tokens that renewals may have written, beside token
	expired    bool   // its end was told
	uncounted  bool   // its attempt is noted in Shared.uncounted already
	wanted     bool   // a settlement waits for its renewal to end, and comes next
	cancelled  bool   // its message was, and its handler has been told
	again      bool   // this session has claimed the row anew, so that it is no longer this delivery's
	request    string // to cancel its message, of which its handler has been told; empty: none

	tx     *openTx // the handler's transaction; nil: none
	undone bool    // that did not commit
	owed   error   // why the row is still to be put off; nil: it is not
}

type rowState uint8

const (
	rowIdle     rowState = iota // in work
	rowRenewing                 // a renewal has it
	rowSettling                 // a settlement has it
	rowInTx                     // its handler's transaction is open
	rowLost                     // a renewal has found it to be another's
	rowDone                     // settled, or left alone for good
)

// tokens are those of which LockedUntil holds one: mostly there is one alone.
func (r *row) tokens(yield func(any) bool) {
	if !yield(r.token) {
		return
	}
	for _, token := range r.proposed {
		if !yield(token) {
			return
		}
	}
}

// maxProposed bounds what is kept of renewals that had no answer, one after the other.
const maxProposed = 100

// propose notes a token that a renewal may have written. The caller holds the mutex of the session's work.
func (r *row) propose(token any) {
	for known := range r.tokens {
		if mapKey(known) == mapKey(token) {
			return
		}
	}
	r.proposed = append(r.proposed, token)
	if len(r.proposed) > maxProposed {
		r.proposed = r.proposed[1:]
	}
}

// As finds the row's own form.
func (r *row) As(target any) bool {
	t, ok := target.(*sqlq.Row)
	if !ok {
		return false
	}
	table := &r.sess.layout.Table
	*t = sqlq.Row{ID: r.id, Table: table.Name, Group: table.GroupValue, Priority: r.priority}
	if r.due > 0 {
		t.RetryAfter = time.UnixMicro(r.due)
	}
	return true
}

// scanner reads the rows of claims. One is used for all rows of a query.
type scanner struct {
	id, token any
	payload   []byte
	attempt   int64
	due       int64
	priority  sql.NullInt64
	headers   []byte
	key       sql.NullString
	created   int64
	expires   int64
	txID      sql.NullString // of the transaction
	dest      []any
	roles     []Role // of the first of dest
}

func newScanner(l *Layout) *scanner {
	s := &scanner{dest: make([]any, 0, len(claimed)+1), roles: make([]Role, 0, len(claimed))}
	into := [len(claimed)]any{&s.id, &s.payload, &s.attempt, &s.token, &s.due, &s.priority, &s.headers, &s.key, &s.created, &s.expires}
	for i, r := range claimed {
		if l.Has(r) {
			s.dest, s.roles = append(s.dest, into[i]), append(s.roles, r)
		}
	}
	if server, ok := l.d.(Server); ok && l.Locked() && server.Committed() != "" {
		s.dest = append(s.dest, &s.txID)
	}
	return s
}

// message returns what was published as the row.
func (s *scanner) message(l *Layout) settle.Message {
	m := settle.Message{Body: s.payload, Key: s.key.String, Priority: int(s.priority.Int64)}
	if l.d.TakesID(l.Column(RoleID)) {
		m.ID = idText(s.id)
	}
	if len(s.headers) > 0 {
		m.Headers, _ = storedHeaders(s.headers) // which then say that they are unreadable
		unpack(&m)
	}
	return m
}

// collect reads all rows of a claim, in no order.
func (s *core) collect(into []*row, rows Rows, scan *scanner) ([]*row, error) {
	dest := scan.dest
	if s.layout.Statements.Claim != "" {
		dest = scan.customClaimDest(rows)
	}
	for rows.Next() {
		*scan = scanner{dest: scan.dest, roles: scan.roles}
		if err := rows.Scan(dest...); err != nil {
			err = s.unreadable(rows, scan.roles, dest, err)
			_ = rows.Close()
			return into, fmt.Errorf("reading a claimed row: %w", err)
		}
		into = append(into, s.newRow(scan))
	}
	err := rows.Err()
	if closed := rows.Close(); err == nil {
		err = closed
	}
	return into, err
}

func (s *core) newRow(scan *scanner) *row {
	r := &row{
		sess: s, id: scan.id, attempt: scan.attempt, token: scan.token, first: scan.token,
		due: scan.due, priority: scan.priority.Int64,
	}
	r.Native = r
	r.ID = idText(scan.id)
	r.Key = scan.key.String
	r.Body = scan.payload
	if scan.created > 0 && scan.created < math.MaxInt64 {
		r.Published = time.UnixMicro(scan.created)
	}
	if scan.expires > 0 && scan.expires < math.MaxInt64 {
		r.Expires = time.UnixMicro(scan.expires)
	}
	if s.layout.Has(RoleAttempt) {
		r.Attempt = int(scan.attempt)
		if !s.layout.Locked() {
			r.Attempt-- // the claim counted it
		}
	}
	if len(scan.headers) > 0 {
		h, err := storedHeaders(scan.headers)
		if err != nil {
			s.reg.Logger.Error("message has unreadable headers", "id", r.ID, "error", err,
				"hint", "the Headers column must hold a JSON object; the handler gets its text in the header "+sqlq.HeaderUnreadable)
		}
		if id, ok := h[sqlq.MessageIDHeader].(string); ok && id != "" {
			r.ID = id
		}
		r.CorrelationID, r.Type, r.ContentType = taken(h, settle.HeaderCorrelationID), taken(h, settle.HeaderType), taken(h, settle.HeaderContentType)
		r.ContentEncoding, r.ReplyTo = taken(h, settle.HeaderContentEncoding), taken(h, settle.HeaderReplyTo)
		if len(h) > 0 {
			r.Headers = h
		}
	}
	return r
}

// sortRows puts rows in the order of claims, which a database need not keep when it
// returns what it has updated.
func sortRows(rows []*row) {
	if len(rows) < 2 {
		return
	}
	slices.SortFunc(rows, func(a, b *row) int {
		return cmp.Or(cmp.Compare(b.priority, a.priority), cmp.Compare(a.due, b.due), compareIDs(a.id, b.id))
	})
}

// unreadable is the error of a row with a value that the driver cannot read as its role has it.
func (s *core) unreadable(rows Rows, roles []Role, into []any, err error) error {
	reason := "an unreadable value"
	for i, r := range roles[:min(len(roles), len(into))] {
		dest := make([]any, len(into))
		for n := range dest {
			dest[n] = new(any)
		}
		if dest[i] = into[i]; rows.Scan(dest...) != nil {
			reason = fmt.Sprintf("an unreadable value in column %q", s.layout.Columns()[r])
			break
		}
	}
	return &settle.RefusedError{Reason: reason, Err: err}
}
