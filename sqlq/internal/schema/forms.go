package schema

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// checkForm validates the table's claim form.
func (t *Table) checkForm(source string) error {
	switch f := t.Form.(type) {
	case sqlq.Lease:
		return checkLease(f, t, source)
	case sqlq.AdvisoryLock:
		return checkLockName(f.Key, source)
	case sqlq.RowLock:
		return nil
	}
	return ConfigError(source, "Form", fmt.Sprintf("%T is not a form of package sqlq", t.Form), "use Lease{}, AdvisoryLock{} or RowLock{}")
}

func checkLease(f sqlq.Lease, t *Table, source string) error {
	switch {
	case f.For < 0 || f.For > 0 && f.For < minLease:
		return ConfigError(source, "Lease.For", fmt.Sprintf("%v is too short", f.For), fmt.Sprintf("use at least %v, or zero for %v", minLease, defaultLease))
	case t.LockedUntil == "":
		return ConfigError(source, "LockedUntil", "required by the Lease form", "set the column name, or use another form")
	}
	return nil
}

// form builds the statements that are specific to the table's claim form.
func (b *builder) form() {
	switch f := b.l.Form.(type) {
	case sqlq.Lease:
		b.lease()
	case sqlq.AdvisoryLock:
		if b.server == nil {
			b.processLock(f)
		} else {
			b.advisoryLock(f)
		}
	case sqlq.RowLock:
		b.rowLock()
	}
}

func (b *builder) lease() {
	l := b.l
	own := &b.l.Statements
	c := l.d.Claim(l)
	if own.Claim != "" {
		c = Claim{Rows: own.Claim}
	}
	b.Guard = b.make("", c.Guard)
	b.Claim = b.make("Statements.Claim", c.Rows)
	b.Second = b.make("", c.Second)
	b.ClaimWrite = b.make("", c.Write)
	b.Single = b.make("", c.Single)
	b.WriteSingle = b.make("", c.WriteSingle)
	b.Unguard = b.make("", c.Unguard)
	b.Renew = b.make("Statements.Renew", FirstOf(own.Renew, l.update(l.renewal(NamedParam))))
	if l.countsCrashes {
		b.StartNote = b.make("", l.update(Change{Set: []string{l.Q(RoleCause) + " = " + l.In(RoleCause, ":cause")}}))
	}
	if b.server != nil {
		if own.Renew == "" {
			b.RenewMany = b.make("", b.server.Many(l, l.renewal(PerRow)))
		}
		b.LockFree = b.make("", b.server.LockFree(l, false))
		b.LockFreeToRenew = b.make("", b.server.LockFree(l, true))
	}
}

func (b *builder) advisoryLock(f sqlq.AdvisoryLock) {
	b.rejectLeaseStatements()
	b.TryLocks = b.make("", b.server.TryLocks(b.l, b.l.lockNameSQL(f.Key)))
	b.ClaimMany = b.make("", b.server.ClaimMany(b.l))
	var all []string
	for n := range MaxUnlocks {
		all = append(all, b.server.Unlock(b.l.d.Placeholder(n+1)))
		b.Unlocks = append(b.Unlocks, "SELECT "+strings.Join(all, ", "))
	}
	b.HeldLocks = b.make("", b.server.HeldLocks())
}

func (b *builder) processLock(f sqlq.AdvisoryLock) {
	b.rejectLeaseStatements()
	b.Candidates = b.make("", b.l.d.Candidates(b.l, b.l.lockNameSQL(f.Key)))
	b.ClaimOne = b.make("", b.l.d.ClaimOne(b.l))
}

func (b *builder) rowLock() {
	b.rejectLeaseStatements()
	if b.server == nil { // the dialect rejects this form
		return
	}
	l := b.l
	b.Claim = b.make("", b.server.LockRows(l, ":limit"))
	b.ClaimFull = b.make("", b.server.LockRows(l, strconv.Itoa(b.batch)))
	b.Relock = b.make("", b.server.Relock(l))
	b.Count = b.make("", b.server.Count(l))
	if l.Has(RoleAttempt) {
		b.CountHeld = b.make("", l.update(NextAttempt(l)))
	}
	b.Savepoint, b.RollbackTo, _ = b.server.Savepoint("settle_handler")
	b.Attempt, b.UndoAttempt, _ = b.server.Savepoint("settle_attempt")
}

// MaxUnlocks is the most advisory locks that one statement releases.
const MaxUnlocks = 8

// checkLockName rejects a malformed lock name pattern.
func checkLockName(pattern, source string) error {
	if _, err := parseKey(pattern); err != nil {
		return ConfigError(source, "AdvisoryLock.Key", err.Error(), `write it like "jobs-{id}"`)
	}
	return nil
}

// keyPart is a part of a lock name: literal text or the value of a column.
type keyPart struct {
	text   string
	column bool
}

// parseKey splits a lock name pattern into its parts.
func parseKey(pattern string) ([]keyPart, error) {
	var parts []keyPart
	columns := 0
	for rest := pattern; rest != ""; {
		open := strings.IndexByte(rest, '{')
		if open < 0 {
			parts = append(parts, keyPart{text: rest})
			break
		}
		if open > 0 {
			parts = append(parts, keyPart{text: rest[:open]})
		}
		end := strings.IndexByte(rest[open:], '}')
		if end < 0 {
			return nil, fmt.Errorf("%q has an unclosed brace", pattern)
		}
		name := rest[open+1 : open+end]
		if name == "" {
			return nil, fmt.Errorf("%q has empty braces", pattern)
		}
		parts = append(parts, keyPart{text: name, column: true})
		columns++
		rest = rest[open+end+1:]
	}
	if columns == 0 {
		return nil, fmt.Errorf("%q names no column, so the whole table would run one row at a time", pattern)
	}
	return parts, nil
}

// The result of a custom Statements.Claim has one of two shapes: the columns of claimRoles up to ExpiresAt,
// or those without CreatedAt and ExpiresAt. The Snoozes column may follow the full shape.

// ClaimShapes returns the column names of both shapes.
func ClaimShapes(l *Layout) (full, short []string) {
	for _, r := range claimRoles {
		if !l.Has(r) || r == RoleSnoozes || r == RoleUnique {
			continue
		}
		full = append(full, l.ColumnName(r))
		if r != RoleCreatedAt && r != RoleExpiresAt {
			short = append(short, l.ColumnName(r))
		}
	}
	return full, short
}
