package engine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// event is what is made true of a row.
type event uint8

const (
	eventAck event = iota
	eventDrop
	eventRetry
	eventRetryAfter
	eventDeadLetter
	eventRelease
	eventFree // given back, the attempt spent
	eventCount
)

var eventNames = [eventCount]string{"Ack", "Drop", "Retry", "RetryAfter", "DeadLetter", "Release", "free"}

// byEvent are the user's own statements for each event.
func byEvent(s *sqlq.Statements) [eventCount][]string {
	return [...][]string{s.Ack, s.Drop, s.Retry, s.RetryAfter, s.DeadLetter, s.Release, nil}
}

// eventOf returns the event that makes the verdict true.
func eventOf(v settle.Verdict, deadLetter bool) event {
	switch v.Action {
	case settle.ActionAck, settle.ActionEvent:
		return eventAck
	case settle.ActionDrop:
		return eventDrop
	case settle.ActionRetry:
		if v.Delay > 0 {
			return eventRetryAfter
		}
		return eventRetry
	case settle.ActionDeadLetter:
		if deadLetter {
			return eventDeadLetter
		}
		return eventDrop
	default:
		return eventRelease
	}
}

// texts are all statements of one session.
type texts struct {
	guard, claim, second, claimWrite *statement // of the lease form, and claim of the row lock; nil: none
	single, writeSingle              *statement // claim of one row; nil: claim serves
	unguard                          *statement // after the commit of a claim; nil: the commit does it
	due                              *statement
	stirring                         *statement // of many queues; nil: each looks by itself
	still                            *statement // counts a row that is still its delivery's
	present                          *statement // counts a row as its claim found it
	candidates, claimOne             *statement // of the advisory form
	renew                            *statement // of the lease form
	confirm                          *statement // for a handler's transaction if there is one writer
	keep                             *statement // finds the row of a delivery that still has it, and keeps others from it; nil: the table has no events
	stays                            *statement // counts it if it is still in the queue
	events                           [eventCount][]*statement
	remains                          [eventCount]bool // nothing in the row changes by it but the cause

	// What follows is of a Server.
	many                      [eventCount]*statement // in the place of events; nil: none
	there                     *statement             // the ids of the list :among whose rows are in the queue
	renewMany                 *statement
	lockFree, lockFreeToRenew *statement // before a settlement, and before a renewal; nil: locks are waited for
	relock, count, countHeld  *statement // of the row lock
	claimFull                 *statement // claim with the most rows it takes written out: the database can tell its cost, and keep its plan
	tryLocks, claimMany       *statement // of the advisory form
	unlocks                   []string   // give back one lock, two, and so on
	heldLocks                 *statement // of the advisory form; nil: none
	committed                 *statement
	savepoint, rollbackTo     string // behind the claim of a row lock, and back to there
	attempt, undoAttempt      string // the same for what is tried in its transaction

	putOff     []*statement // the first that the database takes puts a row off, see putoff.go
	peek, hold []*statement // the ids of rows that a claim would look at, see scope.go
	setAside   *statement   // puts a row off that nobody has; nil: the table has no column for that
	expire     *statement   // deletes rows that held a key for a time; nil: there are none
}

// builder makes the statements of a layout.
type builder struct {
	*texts
	l      *Layout
	server Server // nil: the database has one writer
	batch  int    // the most rows that a claim takes
	source string // for errors
	err    error  // the first
}

// make makes a statement of a text; none of an empty one. setting is what is at fault if it cannot be read.
func (b *builder) make(setting, text string) *statement {
	if b.err != nil || text == "" {
		return nil
	}
	s, err := compile(b.l.d, text)
	if err != nil {
		b.err = refuse(b.source, setting, err.Error(), "correct the statement")
	}
	return s
}

// notLeased refuses statements of the user's that are a lease's.
func (b *builder) notLeased() {
	if own := &b.l.Statements; b.err == nil && (own.Claim != "" || own.Renew != "") {
		b.err = refuse(b.source, "Statements", fmt.Sprintf("Claim and Renew require Lease, but the form is %s", nameOf(b.l.Form)), "remove them, or use Lease")
	}
}

// settles makes the statements of an event: the user's, or if there are none the library's own.
func (b *builder) settles(e event, mine []string) {
	if len(mine) == 0 {
		mine = b.l.settlement(e)
		c, ok := b.l.change(e, PerRow)
		if ok && b.server != nil {
			b.many[e] = b.make("", b.server.Many(b.l, c))
		}
		b.remains[e] = ok && len(c.Set) == 1 && slices.Equal(c.Lists, []string{"cause"})
	}
	for _, text := range mine {
		b.events[e] = append(b.events[e], b.make("Statements."+eventNames[e], text))
	}
}

// build makes the statements of a layout in a form, for claims of up to batch rows. source is for errors.
func build(l *Layout, f form, batch int, source string) (*texts, error) {
	t := &texts{}
	server, _ := l.d.(Server)
	b := &builder{texts: t, l: l, server: server, batch: batch, source: source}
	t.due = b.make("", l.d.Due(l))
	if l.Has(RoleGroup) {
		t.stirring = b.make("", l.d.Stirring(l))
	}
	inWork := l.FencedOne() + " AND " + l.Mine("") // an event of the user's may have ended the message and left the fence as it was
	t.still = b.make("", fmt.Sprintf("SELECT count(*) FROM %s WHERE %s", l.Ref(), inWork))
	t.present = b.make("", l.presence())
	f.build(b)
	if server == nil {
		t.confirm = b.make("", l.confirmation())
	}
	if len(l.Events) > 0 {
		t.keep = b.make("", l.d.Latest(fmt.Sprintf("SELECT 1 FROM %s WHERE %s", l.Ref(), inWork)))
		t.stays = b.make("", fmt.Sprintf("SELECT count(*) FROM %s WHERE %s AND %s = %s", l.Ref(), l.Mine(""), l.Q(RoleID), l.In(RoleID, ":id")))
	}
	for e, mine := range byEvent(&l.Statements) {
		b.settles(event(e), mine)
	}
	if len(t.events[eventRetryAfter]) == 0 {
		t.events[eventRetryAfter], t.many[eventRetryAfter] = t.events[eventRetry], t.many[eventRetry]
	}
	for _, back := range []bool{true, false} {
		if c, ok := l.postponed(back); ok {
			t.putOff = append(t.putOff, b.make("", l.update(c)))
		}
	}
	if c, ok := l.postponed(false); ok {
		t.setAside = b.make("", fmt.Sprintf("UPDATE %s SET %s WHERE %s = %s", l.Ref(), strings.Join(c.Set, ", "), l.Q(RoleID), l.In(RoleID, ":id")))
	}
	for i, hold := range []bool{false, true} {
		into := []*[]*statement{&t.peek, &t.hold}[i]
		for _, text := range l.d.Peek(l, hold) {
			*into = append(*into, b.make("", text))
		}
	}
	if l.holds() && l.Misfit(RoleGroup, HoldGroup(l.GroupValue)) == nil {
		t.expire = b.make("", l.d.Expire(l))
	}
	if server != nil {
		t.there = b.make("", l.presenceOf())
		t.committed = b.make("", server.Committed())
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

// renewal is the change that holds rows for longer.
func (l *Layout) renewal(per func(string) string) Change {
	next := l.In(RoleLockedUntil, per("next_token"))
	return Change{Set: []string{l.Q(RoleLockedUntil) + " = " + next}, Lists: []string{"next_token"}}
}

// confirmation changes nothing in a row, and so finds out whether it is still the
// delivery's, and takes the right to write to it.
func (l *Layout) confirmation() string {
	return l.touch(l.FencedOne())
}

// touch writes to rows without a change to them.
func (l *Layout) touch(which string) string {
	column := l.Q(RoleID)
	switch {
	case l.Has(RoleLockedUntil):
		column = l.Q(RoleLockedUntil)
	case l.Has(RoleAttempt):
		column = l.Q(RoleAttempt)
	}
	return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s", l.Ref(), column, column, which)
}

// presence counts a row that is as its claim found it, or was when only its settlement
// could have changed it since.
func (l *Layout) presence() string {
	same := l.Q(RoleID) + " = " + l.In(RoleID, ":id")
	if l.Has(RoleAttempt) && l.Locked() {
		same += " AND " + l.Out(RoleAttempt, "") + " = :attempt"
	}
	return fmt.Sprintf("SELECT count(*) FROM %s WHERE %s AND %s", l.Ref(), l.Mine(""), same)
}

// presenceOf selects those ids of the list :among whose rows are in the queue, whoever has them.
func (l *Layout) presenceOf() string {
	of := *l
	of.leased, of.among = "", l.Among("t")
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", l.Out(RoleID, "t"), l.Ref(), of.listed())
}

// lock is the expression of a lock's name, over a row called t.
func (l *Layout) lock(pattern string) string {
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

// one names what is known of a single row, as the parameters of a statement do.
func one(name string) string { return ":" + name }

// change returns what an event makes of a row, and false if it makes nothing of
// it. per names what is known of the row.
func (l *Layout) change(e event, per func(string) string) (Change, bool) {
	var c Change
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
			c.Set = append(c.Set, l.next().Set...)
		}
	}
	unlock := func() { set(RoleLockedUntil, "NULL", "") }
	unkey := func() { set(RoleUnique, "NULL", "") }
	cause := func() { set(RoleCause, l.In(RoleCause, per("cause")), "cause") }
	switch e {
	case eventAck, eventDrop:
		if !l.Has(RoleProcessedAt) {
			return c, true
		}
		set(RoleProcessedAt, l.d.Now(l.Column(RoleProcessedAt)), "")
		unlock()
		unkey()
		if e == eventDrop {
			cause()
		}
	case eventRetry, eventRetryAfter:
		if e == eventRetryAfter && !l.Has(RoleRetryAfter) {
			return c, false
		}
		next()
		if e == eventRetryAfter {
			set(RoleRetryAfter, l.d.Later(l.Column(RoleRetryAfter), per("delay")), "delay")
		}
		unlock()
		cause()
	case eventDeadLetter:
		switch {
		case l.dead != nil:
			c.Dead, c.Lists = true, []string{"cause"}
			return c, true
		case !l.Has(RoleGroup):
			return c, false
		}
		next()
		set(RoleGroup, l.In(RoleGroup, ":dead"), "")
		unlock()
		unkey()
		set(RoleExpiresAt, "NULL", "")
		set(RoleRetryAfter, l.d.Now(l.Column(RoleRetryAfter)), "") // the time of dead-lettering
		cause()
	case eventRelease:
		if l.Has(RoleAttempt) && !l.Locked() {
			set(RoleAttempt, per("attempt")+" - 1", "")
		}
		unlock()
	case eventFree:
		unlock()
	}
	return c, len(c.Set) > 0
}

// next is the change that counts an attempt of a row that is locked.
func (l *Layout) next() Change {
	if !l.Has(RoleAttempt) {
		return Change{}
	}
	return Change{Set: []string{l.Q(RoleAttempt) + " = " + l.d.NextAttempt(l.Column(RoleAttempt), l.Q(RoleAttempt))}}
}

// settlement is the library's own statements for an event, for one row.
func (l *Layout) settlement(e event) []string {
	c, ok := l.change(e, one)
	remove := fmt.Sprintf("DELETE FROM %s WHERE %s", l.Ref(), l.FencedOne())
	switch {
	case !ok:
		return nil
	case c.Dead:
		return []string{l.bury(), remove}
	case len(c.Set) == 0:
		return []string{remove}
	default:
		return []string{l.update(c)}
	}
}

// update makes a change to one row.
func (l *Layout) update(c Change) string {
	return fmt.Sprintf("UPDATE %s SET %s WHERE %s", l.Ref(), strings.Join(c.Set, ", "), l.FencedOne())
}

// bury copies a row to the dead table.
func (l *Layout) bury() string {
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

// checkOwn checks the user's statements: that they are fenced, and that the database takes them.
func (t *texts) checkOwn(ctx context.Context, db Execer, l *Layout, source string) error {
	own := &l.Statements
	check := func(setting string, s *statement, fenced bool) error {
		if fenced {
			for _, r := range l.Fence() {
				if name := fenceNames[r]; !s.names(param(slices.Index(paramNames[:], name))) {
					return refuse(source, setting, fmt.Sprintf("the first statement does not use :%s, so it could settle a row that another consumer has claimed", name), "add it to the WHERE clause")
				}
			}
		}
		return l.takes(ctx, db, source, setting, s.sql, s.args(&values{}))
	}
	if own.Claim != "" {
		if err := check("Statements.Claim", t.claim, false); err != nil {
			return err
		}
	}
	if own.Renew != "" {
		if err := check("Statements.Renew", t.renew, true); err != nil {
			return err
		}
	}
	for e, mine := range byEvent(own) {
		for i := range mine {
			if err := check("Statements."+eventNames[e], t.events[e][i], i == 0); err != nil {
				return err
			}
		}
	}
	return l.prepareEvents(ctx, db, source)
}

// takes has the database look at a statement of the user's.
func (l *Layout) takes(ctx context.Context, db Execer, source, setting, sql string, args []any) error {
	err := l.d.Prepare(ctx, db, sql, args)
	if err == nil {
		return nil
	}
	if a, _ := l.d.Answer(err); a == Away { // it says nothing about the statement
		return l.d.Explain(source, err)
	}
	e := refuse(source, setting, "rejected by the database", "correct the statement")
	e.Err = err
	return e
}

// micros returns a duration in the microseconds that statements take, rounded up:
// a delay never comes out shorter.
func micros(d time.Duration) int64 {
	us := d.Microseconds()
	if d%time.Microsecond > 0 {
		us++
	}
	return us
}
