package schema

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// byEvent returns the custom statements of each event.
func byEvent(s *sqlq.Statements) [EventCount][]string {
	return [EventCount][]string{s.Ack, s.Drop, s.Retry, s.RetryAfter, s.DeadLetter, s.Release}
}

// Statements holds the compiled statements of one consumer. A nil statement is not used by the
// consumer's form, table or database.
type Statements struct {
	Guard, Claim, Second, ClaimWrite *Statement // lease form; the row lock also uses Claim
	Single, WriteSingle              *Statement // claim one row; if nil, use Claim
	Unguard                          *Statement // runs after a claim commits; if nil, the commit releases the guard
	Due                              *Statement
	DueSoon                          *Statement // cheaper than Due in a short queue; see [ShortPoller]
	DueGroups                        *Statement // polls many queues; if nil, each polls separately
	StillClaimed                     *Statement // counts a row that its delivery still owns
	StillFenced                      *Statement // like StillClaimed, also if the row has left the queue
	Present                          *Statement // counts a row that is unchanged since its claim
	Candidates, ClaimOne             *Statement // advisory form
	Renew                            *Statement // lease form
	Confirm                          *Statement // for handler transactions on a single-writer database
	LockClaimed                      *Statement // locks a row that its delivery still owns; only with custom events
	StillQueued                      *Statement // counts the row if it is still in the queue
	Cancelled                        *Statement // counts the row if it was cancelled; only with the job record
	Progress                         *Statement // writes a row's progress; only with the job record
	ResetAttempts                    *Statement // sets a settled row's attempt and cause; only with steps
	StartNote                        *Statement // writes a row's crash count; only with MaxCrashes
	BeforeEvent, AfterEvent          *Statement // complete a row around a custom event; may be nil
	Steps                            StepsStatements
	Events                           [EventCount][]*Statement
	OnlyCause                        [EventCount]bool // the event changes only the cause

	// The remaining statements exist only for a Server.
	Many                      [EventCount]*Statement // batch variants of Events
	Plain                     [EventCount]*Statement // cheaper than Many, but for all rows or none; see [PlainSettler]
	Existing                  *Statement             // selects the ids in :among that are still in the queue
	RenewMany                 *Statement
	LockFree, LockFreeToRenew *Statement // skip locked rows before a settlement or renewal; if nil, wait
	Relock, Count, CountHeld  *Statement // row lock form
	ClaimFull                 *Statement // Claim with a literal limit, so that the database can cache its plan
	TryLocks, ClaimMany       *Statement // advisory form
	Unlocks                   []string   // release one lock, two locks, and so on
	HeldLocks                 *Statement // advisory form
	Committed                 *Statement
	Savepoint, RollbackTo     string // the savepoint after a row lock's claim
	Attempt, UndoAttempt      string // the savepoint around a statement that may fail

	DeferClaimed     []*Statement // alternative ways to defer a row, tried in order
	Peek, PeekLocked []*Statement // select the ids that a claim would consider
	DeferUnclaimed   *Statement   // defers an unclaimed row
	Expire           *Statement   // deletes expired key holds
	Expiries         *Statement   // reads what the expiry of claimed rows depends on; nil without that column
	Predecessors     PredecessorStatements
}

// builder compiles the statements of a layout.
type builder struct {
	*Statements
	l      *Layout
	server Server // nil for a single-writer database
	batch  int    // the most rows per claim
	source string // for errors
	err    error  // the first error
}

// make compiles text, and returns nil if text is empty. setting names the source of the text in
// errors.
func (b *builder) make(setting, text string) *Statement {
	if b.err != nil || text == "" {
		return nil
	}
	s, err := CompileStatement(b.l.d, text)
	if err != nil {
		b.err = ConfigError(b.source, setting, err.Error(), "correct the statement")
	}
	return s
}

// rejectLeaseStatements rejects custom statements that apply only to the lease form.
func (b *builder) rejectLeaseStatements() {
	if own := &b.l.Statements; b.err == nil && (own.Claim != "" || own.Renew != "") {
		b.err = ConfigError(b.source, "Statements", fmt.Sprintf("Claim and Renew require Lease, but the form is %s", nameOf(b.l.Form)), "remove them, or use Lease")
	}
}

// settlement compiles the statements of an event: the custom ones if set, otherwise the built-in
// ones.
func (b *builder) settlement(e Event, mine []string) {
	if release := b.l.Statements.Release; len(release) > 0 && (e == EventSnooze || e == EventDefer) {
		mine = b.l.customSnooze(e, release)
	}
	if e.InPlace() && b.l.FIFO {
		mine = b.l.inPlace(e)
	}
	if len(mine) == 0 {
		mine = b.l.settlement(e)
		c, ok := ChangeFor(b.l, e, PerRow)
		if ok && b.server != nil && (!c.Dead || !b.l.Has(RoleHistory)) {
			b.Many[e] = b.make("", b.server.Many(b.l, c))
			b.Plain[e] = b.make("", b.l.plainSettlement(e))
		}
		b.OnlyCause[e] = ok && len(c.Set) == 1 && slices.Equal(c.Lists, []string{"cause"})
	}
	for _, text := range mine {
		b.Events[e] = append(b.Events[e], b.make("Statements."+eventNames[e], text))
	}
}

// Build compiles the statements of a layout for a form and claims of up to batch rows. source names
// the queue in errors.
func Build(l *Layout, batch int, source string) (*Statements, error) {
	t := &Statements{}
	server, _ := l.d.(Server)
	b := &builder{Statements: t, l: l, server: server, batch: batch, source: source}
	t.Due = b.make("", l.d.Due(l.forPolling()))
	if d, ok := l.d.(ShortPoller); ok {
		t.DueSoon = b.make("", d.DueSoon(l.dueEarly()))
	}
	if l.Has(RoleGroup) {
		t.DueGroups = b.make("", l.d.Stirring(l.withoutRunning()))
	}
	inWork := l.FencedOne() + " AND " + l.Mine("") // a custom event may have ended the message without changing the fence
	t.StillClaimed = b.make("", fmt.Sprintf("SELECT count(*) FROM %s WHERE %s", l.Ref(), inWork))
	t.StillFenced = b.make("", fmt.Sprintf("SELECT count(*) FROM %s WHERE %s", l.Ref(), l.FencedOne()))
	t.Present = b.make("", l.presence())
	b.form()
	if server == nil {
		t.Confirm = b.make("", l.confirmation())
	}
	if len(l.Events) > 0 {
		t.LockClaimed = b.make("", l.d.Latest(fmt.Sprintf("SELECT 1 FROM %s WHERE %s", l.Ref(), inWork)))
		t.StillQueued = b.make("", fmt.Sprintf("SELECT count(*) FROM %s WHERE %s AND %s = %s", l.Ref(), l.Mine(""), l.Q(RoleID), l.In(RoleID, ":id")))
	}
	if l.Has(RoleFinalState) {
		t.Cancelled = b.make("", fmt.Sprintf("SELECT count(*) FROM %s WHERE %s = %s AND %s = %s",
			l.Ref(), l.Q(RoleID), l.In(RoleID, ":id"), l.Q(RoleFinalState), l.d.Literal(string(sqlq.FinalCancelled))))
	}
	for e, mine := range byEvent(&l.Statements) {
		b.settlement(Event(e), mine)
	}
	if len(t.Events[EventRetryAfter]) == 0 {
		t.Events[EventRetryAfter] = t.Events[EventRetry]
		t.Many[EventRetryAfter] = t.Many[EventRetry]
		t.Plain[EventRetryAfter] = t.Plain[EventRetry]
	}
	for _, back := range []bool{true, false} {
		if c, ok := l.deferral(back); ok {
			t.DeferClaimed = append(t.DeferClaimed, b.make("", l.update(c)))
		}
	}
	if c, ok := l.deferral(false); ok {
		t.DeferUnclaimed = b.make("", fmt.Sprintf("UPDATE %s SET %s WHERE %s = %s", l.Ref(), strings.Join(c.Set, ", "), l.Q(RoleID), l.In(RoleID, ":id")))
	}
	for i, hold := range []bool{false, true} {
		into := []*[]*Statement{&t.Peek, &t.PeekLocked}[i]
		for _, text := range l.d.Peek(l, hold) {
			*into = append(*into, b.make("", text))
		}
	}
	if StoresHolds(l) {
		t.Expire = b.make("", l.d.Expire(l))
	}
	t.Expiries = b.make("", l.expiryQuery())
	b.predecessors()
	b.record()
	t.ResetAttempts = b.make("", l.attemptReset())
	b.steps()
	if server != nil {
		t.Existing = b.make("", l.presenceOf())
		t.Committed = b.make("", server.Committed())
	}
	return t, b.err
}

// Locked reports whether the form is [sqlq.RowLock]. A claim then writes nothing, and the
// settlement counts the attempt.
func (l *Layout) Locked() bool {
	_, ok := l.Form.(sqlq.RowLock)
	return ok
}

// FencedOne is [Layout.Fenced] for the single row identified by :id, :attempt and :token.
func (l *Layout) FencedOne() string {
	return l.Fenced("", func(r Role, name string) string { return l.In(r, ":"+name) })
}

// renewal returns the change that extends a lease.
func (l *Layout) renewal(per func(string) string) Change {
	next := l.In(RoleLockedUntil, per("next_token"))
	return Change{Set: []string{l.Q(RoleLockedUntil) + " = " + next}, Lists: []string{"next_token"}}
}

// confirmation returns a no-op update. It checks that the delivery still owns the row and acquires
// the write lock.
func (l *Layout) confirmation() string {
	return TouchSQL(l, l.FencedOne())
}

// TouchSQL returns an update that leaves the rows unchanged.
func TouchSQL(l *Layout, which string) string {
	column := l.Q(RoleID)
	switch {
	case l.Has(RoleLockedUntil):
		column = l.Q(RoleLockedUntil)
	case l.Has(RoleAttempt):
		column = l.Q(RoleAttempt)
	}
	return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s", l.Ref(), column, column, which)
}

// presence counts a row that is unchanged since its claim, or that only its settlement can have
// changed.
func (l *Layout) presence() string {
	same := l.Q(RoleID) + " = " + l.In(RoleID, ":id")
	if l.Has(RoleAttempt) && l.Locked() {
		same += " AND " + l.Out(RoleAttempt, "") + " = :attempt"
	}
	return fmt.Sprintf("SELECT count(*) FROM %s WHERE %s AND %s", l.Ref(), l.Mine(""), same)
}

// presenceOf selects the ids in :among that are still in the queue, whoever holds them.
func (l *Layout) presenceOf() string {
	of := *l
	of.among = l.Among("t")
	of.leased = ""
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", l.Out(RoleID, "t"), l.Ref(), ListedRows(&of))
}

// lockNameSQL returns the expression for the lock name of a row t.
func (l *Layout) lockNameSQL(pattern string) string {
	parts, _ := parseKey(pattern)
	var all []string
	for _, p := range parts {
		if p.column {
			all = append(all, "t."+l.d.Quote(p.text))
		} else {
			all = append(all, l.d.Literal(p.text))
		}
	}
	return l.d.Join(all)
}

// NamedParam returns the parameter that stands for a value of a single row.
func NamedParam(name string) string { return ":" + name }

// ChangeFor returns the change that an event makes to a row, or false if there is none. per returns
// the expression for a per-row value.
func ChangeFor(l *Layout, e Event, per func(string) string) (Change, bool) {
	c := l.recordChange(e, per)
	set := func(r Role, expr, list string) {
		if l.Has(r) {
			c.Set = append(c.Set, l.Q(r)+" = "+expr)
			if list != "" {
				c.Lists = append(c.Lists, list)
			}
		}
	}
	next := func() {
		if l.Locked() {
			c.Set = append(c.Set, NextAttempt(l).Set...)
		}
	}
	unlock := func() { set(RoleLockedUntil, "NULL", "") }
	unkey := func() { set(RoleUnique, "NULL", "") }
	cause := func() { set(RoleCause, l.In(RoleCause, per("cause")), "cause") }
	switch e {
	case EventAck, EventDrop:
		if !l.Has(RoleProcessedAt) {
			return c, true
		}
		set(RoleProcessedAt, l.d.Now(l.Column(RoleProcessedAt)), "")
		c.Set = append(c.Set, l.completion(e)...)
		unlock()
		unkey()
		if e == EventDrop {
			cause()
		}
	case EventRetry, EventRetryAfter:
		if e == EventRetryAfter && !l.Has(RoleRetryAfter) {
			return c, false
		}
		next()
		if e == EventRetryAfter {
			set(RoleRetryAfter, l.delayedUntil(RoleRetryAfter, per("delay")), "delay")
		}
		unlock()
		cause()
	case EventDeadLetter:
		switch {
		case l.dead != nil:
			return Change{Dead: true, Lists: []string{"cause"}}, true
		case !l.Has(RoleGroup):
			return c, false
		}
		next()
		set(RoleGroup, l.In(RoleGroup, ":dead"), "")
		if l.writesOrigin {
			set(RoleHeaders, l.withOrigin(), "")
		}
		unlock()
		unkey()
		set(RoleExpiresAt, "NULL", "")
		set(RoleRetryAfter, l.d.Now(l.Column(RoleRetryAfter)), "") // the time of dead-lettering
		cause()
	case EventRelease, EventSnooze, EventDefer:
		if e != EventRelease {
			later := l.postponement(e, per)
			c.Set = append(c.Set, later.Set...)
			c.Lists = append(c.Lists, later.Lists...)
		}
		if l.Has(RoleAttempt) && !l.Locked() {
			set(RoleAttempt, per("attempt")+" - 1", "")
		}
		if !l.defersByLease(e) {
			unlock()
		}
	case EventFree:
		unlock()
	}
	return c, len(c.Set) > 0
}

// NextAttempt returns the change that counts an attempt of a locked row.
func NextAttempt(l *Layout) Change {
	if !l.Has(RoleAttempt) {
		return Change{}
	}
	return Change{Set: []string{l.Q(RoleAttempt) + " = " + l.d.NextAttempt(l.Column(RoleAttempt), l.Q(RoleAttempt))}}
}

// attemptReset returns the statement that follows the settlement of a job that has made progress, or "" if the
// table stores no steps. It needs no fence, because that settlement has locked the row in the same transaction.
func (l *Layout) attemptReset() string {
	if !l.Has(RoleSteps) {
		return ""
	}
	set := []string{l.Q(RoleAttempt) + " = " + l.In(RoleAttempt, ":attempt")}
	if l.Has(RoleCause) {
		set = append(set, l.Q(RoleCause)+" = "+l.In(RoleCause, ":cause"))
	}
	return l.updateByID(set)
}

// settlement returns the built-in statements that apply an event to one row.
func (l *Layout) settlement(e Event) []string {
	c, ok := ChangeFor(l, e, NamedParam)
	remove := fmt.Sprintf("DELETE FROM %s WHERE %s", l.Ref(), l.FencedOne())
	switch {
	case !ok:
		return nil
	case c.Dead && l.Has(RoleHistory):
		return []string{l.update(l.recordChange(e, NamedParam)), l.copyToDeadTable(), remove}
	case c.Dead:
		return []string{l.copyToDeadTable(), remove}
	case len(c.Set) == 0:
		return []string{remove}
	default:
		return []string{l.update(c)}
	}
}

// plainSettlement returns an event's statement of [Statements.Plain], or "". It has the parameters of the
// statement for one row, with :ids in place of :id. Each can have a value per row.
func (l *Layout) plainSettlement(e Event) string {
	d, ok := l.d.(PlainSettler)
	c, changes := ChangeFor(l, e, NamedParam)
	if !ok || !changes || c.Dead || LeaseOf(&l.Table) == 0 {
		return ""
	}
	return d.AllOrNone(l, c, l.Fenced("", func(r Role, name string) string {
		if r == RoleID {
			return l.Q(r) // :ids selects the rows
		}
		return l.In(r, NamedParam(name))
	}))
}

// update returns the statement that applies a change to one row.
func (l *Layout) update(c Change) string {
	return fmt.Sprintf("UPDATE %s SET %s WHERE %s", l.Ref(), strings.Join(c.Set, ", "), l.FencedOne())
}

// copyToDeadTable returns the statement that copies a row to the dead-letter table.
func (l *Layout) copyToDeadTable() string {
	var into, from []string
	for _, c := range l.dead.columns {
		name := l.d.Quote(c.Name)
		into = append(into, name)
		switch {
		case c.Name == l.ID:
			name = l.d.DeadID(c, l.dead.ref, name)
		case c.Name == l.LockedUntil:
			name = "NULL"
		case c.Name == l.RetryAfter:
			name = l.d.Now(c)
		case c.Name == l.Attempt && l.Locked():
			name = l.d.NextAttempt(c, name)
		case c.Name == l.Cause:
			name = l.In(RoleCause, ":cause")
		}
		from = append(from, name)
	}
	return fmt.Sprintf("INSERT INTO %s (%s)%s SELECT %s FROM %s AS t WHERE %s",
		l.dead.ref, strings.Join(into, ", "), l.d.WithIDs(), strings.Join(from, ", "), l.Ref(), l.FencedOne())
}

// CheckCustom checks that custom statements are fenced and that the database accepts them.
func (t *Statements) CheckCustom(ctx context.Context, db driver.Execer, l *Layout, source string) error {
	own := &l.Statements
	check := func(setting string, s *Statement, fenced bool) error {
		if fenced {
			for _, r := range l.Fence() {
				if name := fenceNames[r]; !s.Names(Param(slices.Index(paramNames[:], name))) {
					return ConfigError(source, setting, fmt.Sprintf("the first statement does not use :%s, so it could settle a row that another consumer has claimed", name), "add it to the WHERE clause")
				}
			}
		}
		return l.prepareCustom(ctx, db, source, setting, s.SQL, s.Args(&Values{}))
	}
	if own.Claim != "" {
		if err := check("Statements.Claim", t.Claim, false); err != nil {
			return err
		}
	}
	if own.Renew != "" {
		if err := check("Statements.Renew", t.Renew, true); err != nil {
			return err
		}
	}
	for e, mine := range byEvent(own) {
		for i := range mine {
			if err := check("Statements."+eventNames[e], t.Events[e][i], i == 0); err != nil {
				return err
			}
		}
	}
	return l.prepareEvents(ctx, db, source)
}

// prepareCustom has the database validate a custom statement.
func (l *Layout) prepareCustom(ctx context.Context, db driver.Execer, source, setting, sql string, args []any) error {
	err := l.d.Prepare(ctx, db, sql, args)
	if err == nil {
		return nil
	}
	if a, _ := l.d.Answer(err); a == Away { // the error is unrelated to the statement
		return l.d.Explain(source, err)
	}
	e := ConfigError(source, setting, "rejected by the database", "correct the statement")
	e.Err = err
	return e
}

// BuildDeadLetter builds only the built-in dead-letter statements, for tables whose columns changed.
func BuildDeadLetter(l *Layout, source string) (*Statements, error) {
	server, _ := l.d.(Server)
	b := &builder{Statements: &Statements{}, l: l, server: server, source: source}
	b.settlement(EventDeadLetter, nil)
	return b.Statements, b.err
}

// CanDefer reports whether the table has a column that can hide a row from claims for a period.
func CanDefer(l *Layout) bool { return l.Has(RoleRetryAfter) || l.Has(RoleLockedUntil) }

// deferral returns the change that defers a row. If back is set, the change also refunds the
// attempt, even if no column can delay the row. It returns false if the table has no suitable
// column.
func (l *Layout) deferral(back bool) (c Change, ok bool) {
	later := func(r Role) { c.Set = append(c.Set, l.Q(r)+" = "+l.d.Later(l.Column(r), ":delay")) }
	switch {
	case l.FIFO, !l.Has(RoleRetryAfter) && l.Has(RoleLockedUntil):
		later(RoleLockedUntil) // later messages with the same key wait behind it
	case l.Has(RoleRetryAfter):
		later(RoleRetryAfter)
		if l.Has(RoleLockedUntil) {
			c.Set = append(c.Set, l.Q(RoleLockedUntil)+" = NULL")
		}
	case !back:
		return c, false
	}
	if back {
		if !l.Has(RoleAttempt) || l.Locked() {
			return c, false // no attempt to refund
		}
		c.Set = append(c.Set, l.Q(RoleAttempt)+" = :attempt - 1")
		c.Set = append(c.Set, l.markDeferral(NamedParam)...)
		c.Set = append(l.recordChange(EventRelease, NamedParam).Set, c.Set...)
	}
	return c, true
}

// StoresCause reports whether an event stores its cause in the row.
func (t *Statements) StoresCause(e Event) bool {
	for _, st := range t.Events[e] {
		if st.Names(paramCause) {
			return true
		}
	}
	return false
}

// Listing collects the text of statements.
type Listing struct{ strings.Builder }

func (l *Listing) Add(name string, all ...*Statement) {
	for _, s := range all {
		if s == nil {
			continue
		}
		fmt.Fprintf(l, "-- %s", name)
		for _, p := range s.Params {
			fmt.Fprintf(l, " :%s", paramNames[p])
		}
		fmt.Fprintf(l, "\n%s;\n\n", s.SQL)
	}
}

// AddAll adds all statements of a consumer.
func (l *Listing) AddAll(t *Statements, deadLetters bool) {
	l.Add("due", t.Due)
	l.Add("due soon", t.DueSoon)
	l.Add("due in which groups", t.DueGroups)
	l.Add("guard", t.Guard)
	l.Add("claim", t.Claim)
	l.Add("claim of a full batch", t.ClaimFull)
	l.Add("claim of one", t.Single)
	l.Add("mark of one", t.WriteSingle)
	l.Add("claim again", t.Second)
	l.Add("mark", t.ClaimWrite)
	l.Add("unguard", t.Unguard)
	l.Add("candidates", t.Candidates, t.TryLocks)
	l.Add("locks", t.HeldLocks)
	l.Add("take", t.ClaimOne, t.ClaimMany)
	if len(t.Unlocks) > 0 {
		fmt.Fprintf(l, "-- unlock :lock\n%s;\n\n", t.Unlocks[0])
	}
	l.Add("lock again", t.Relock)
	l.Add("count", t.Count)
	l.Add("renew", t.Renew)
	l.Add("renew many", t.RenewMany)
	l.Add("holding", t.LockFree, t.LockFreeToRenew)
	for e := range EventCount {
		if e == EventDeadLetter && !deadLetters {
			continue
		}
		l.Add(strings.ToLower(eventNames[e]), t.Events[e]...)
		l.Add(strings.ToLower(eventNames[e])+" many", t.Many[e])
		l.Add(strings.ToLower(eventNames[e])+" plainly", t.Plain[e])
	}
	l.Add("put off", t.DeferClaimed...)
	l.Add("set aside", t.DeferUnclaimed)
	l.Add("expired keys", t.Expire)
	l.Add("expiries", t.Expiries)
	l.Add("predecessors", t.Predecessors.Running, t.Predecessors.Begun, t.Predecessors.Retire)
	l.Add("hold of a cancelled message", t.Predecessors.Extend, t.Predecessors.Release)
	l.Add("confirm", t.Confirm)
	l.Add("progress", t.Progress)
	l.Add("crash count", t.StartNote)
	if t.LockClaimed != nil {
		l.Add("before an event", t.LockClaimed, t.BeforeEvent)
		l.Add("after an event", t.AfterEvent)
	}
	l.Add("committed", t.Committed)
}
