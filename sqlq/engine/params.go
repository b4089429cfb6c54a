package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// param is a value that a statement may ask for by name.
type param uint8

const (
	paramID param = iota
	paramAttempt
	paramToken
	paramNextToken
	paramNow
	paramDelay
	paramLease
	paramLimit
	paramScan
	paramGroup
	paramDead
	paramCause
	paramHeld
	paramPayload
	paramPriority
	paramHeaders
	paramKey
	paramBefore
	paramSince
	paramUntil
	paramExpires
	paramFloor
	paramFloorID
	paramFloors
	paramLevels
	paramTransaction
	paramIDs
	paramAttempts
	paramTokens
	paramNextTokens
	paramDelays
	paramCauses
	paramRows
	paramAmong
	paramGroups
	paramUnique
	paramHoldFor
	paramHoldGroup
	paramHoldID
	paramAbsent
	paramCount
)

var paramNames = [paramCount]string{
	"id", "attempt", "token", "next_token", "now", "delay", "lease", "limit", "scan", "group", "dead", "cause", "held",
	"payload", "priority", "headers", "key", "before", "since", "until", "expires",
	"floor", "floor_id", "floors", "levels", "transaction",
	"ids", "attempts", "tokens", "next_tokens", "delays", "causes", "rows", "among", "groups",
	"unique", "hold_for", "hold_group", "hold_id", "absent",
}

// statement is SQL with its parameters in the order the driver takes them.
type statement struct {
	sql    string
	params []param
}

// values are what the parameters of a statement stand for. A statement takes
// those that it names. Times are microseconds of the clock of the process, durations microseconds.
type values struct {
	id                       any
	attempt                  int64
	token, nextToken         any
	now, delay, lease, limit int64
	scan, priority, before   int64
	since, until             int64 // of dead letters
	group, dead              string
	cause, key, headers      any
	held, payload            any
	expires                  any // how long until then; nil: never
	floor, floorID, floors   any // see floor.go
	levels                   any // see levels.go
	transaction              any
	among                    any     // the list of ids that a claim looks at, or leaves out
	groups                   string  // a JSON list of those that a round asks for
	lists                    *lists  // nil: none
	unique                   *unique // nil: none
}

// unique is the key of a message, and what the row takes that holds it for a time.
type unique struct {
	key     string
	holdFor int64 // microseconds; 0: there is no such row
	group   string
	id      any
	absent  int64 // 1: the transaction sees no row with the key, see [KeyGuards]
}

// lists are what is known of many rows, side by side.
type lists struct{ ids, attempts, tokens, nextTokens, delays, causes, rows any }

func (v *values) of(p param) any {
	switch p {
	case paramID:
		return v.id
	case paramAttempt:
		return v.attempt
	case paramToken:
		return v.token
	case paramNextToken:
		return v.nextToken
	case paramNow:
		return v.now
	case paramDelay:
		return v.delay
	case paramLease:
		return v.lease
	case paramLimit:
		return v.limit
	case paramScan:
		return v.scan
	case paramGroup:
		return v.group
	case paramDead:
		return v.dead
	case paramCause:
		return v.cause
	case paramHeld:
		return v.held
	case paramPayload:
		return v.payload
	case paramPriority:
		return v.priority
	case paramHeaders:
		return v.headers
	case paramKey:
		return v.key
	case paramBefore:
		return v.before
	case paramSince:
		return v.since
	case paramUntil:
		return v.until
	case paramExpires:
		return v.expires
	case paramFloor:
		return v.floor
	case paramFloorID:
		return v.floorID
	case paramFloors:
		return v.floors
	case paramLevels:
		return v.levels
	case paramTransaction:
		return v.transaction
	case paramAmong:
		return v.among
	case paramGroups:
		return v.groups
	}
	switch {
	case v.unique != nil && p >= paramUnique:
		return v.unique.of(p)
	case v.lists != nil:
		return v.lists.of(p)
	}
	return nil
}

func (u *unique) of(p param) any {
	switch p {
	case paramUnique:
		return u.key
	case paramHoldFor:
		return u.holdFor
	case paramHoldGroup:
		return u.group
	case paramHoldID:
		return u.id
	case paramAbsent:
		return u.absent
	}
	return nil
}

func (l *lists) of(p param) any {
	switch p {
	case paramIDs:
		return l.ids
	case paramAttempts:
		return l.attempts
	case paramTokens:
		return l.tokens
	case paramNextTokens:
		return l.nextTokens
	case paramDelays:
		return l.delays
	case paramCauses:
		return l.causes
	case paramRows:
		return l.rows
	}
	return nil
}

// args returns the statement's arguments.
func (s *statement) args(v *values) []any {
	all := make([]any, len(s.params))
	for i, p := range s.params {
		all[i] = v.of(p)
	}
	return all
}

// exec runs the statement and returns how many rows it touched.
func (s *statement) exec(ctx context.Context, db Execer, v *values) (int64, error) {
	return db.Exec(ctx, s.sql, s.args(v)...)
}

// column runs the query and returns its only column.
func (s *statement) column(ctx context.Context, db Execer, v *values) (all []any, err error) {
	rows, err := db.Query(ctx, s.sql, s.args(v)...)
	if err != nil {
		return nil, err
	}
	for rows.Next() && err == nil {
		var one any
		err = rows.Scan(&one)
		all = append(all, one)
	}
	return all, errors.Join(err, rows.Err(), rows.Close())
}

// names reports whether the statement takes p.
func (s *statement) names(p param) bool { return slices.Contains(s.params, p) }

// compile turns the names in text, such as :id, into the dialect's
// placeholders. Names in quotes, in comments and after another colon are left alone.
func compile(d Dialect, text string) (*statement, error) {
	s := &statement{}
	numbered := d.Placeholder(1) != d.Placeholder(2)
	sql, err := replaceNames(text, func(name string) (string, error) {
		p := slices.Index(paramNames[:], name)
		if p < 0 {
			return "", fmt.Errorf("unknown parameter :%s; valid parameters are %s", name, strings.Join(prefixed(paramNames[:]), ", "))
		}
		at := slices.Index(s.params, param(p))
		if at < 0 || !numbered {
			s.params = append(s.params, param(p))
			at = len(s.params) - 1
		}
		return d.Placeholder(at + 1), nil
	})
	if err != nil {
		return nil, err
	}
	s.sql = sql
	return s, nil
}

// Compile replaces the named parameters in text with the dialect's placeholders. It returns zero
// values as arguments, for use with EXPLAIN.
func Compile(d Dialect, text string) (string, []any, error) {
	s, err := compile(d, text)
	if err != nil {
		return "", nil, err
	}
	return s.sql, s.args(&values{}), nil
}

func prefixed(names []string) []string {
	all := make([]string, len(names))
	for i, n := range names {
		all[i] = ":" + n
	}
	return all
}

// literal returns how much of text comes before the next parameter.
func literal(text string) int {
	for i := 0; i < len(text); {
		switch c := text[i]; {
		case c == '\'' || c == '"' || c == '`':
			i += quoted(text[i:], c)
		case c == '[':
			i += until(text[i:], "]")
		case strings.HasPrefix(text[i:], "--"):
			i += until(text[i:], "\n")
		case strings.HasPrefix(text[i:], "/*"):
			i += until(text[i:], "*/")
		case c == '$':
			i += dollar(text[i:])
		case strings.HasPrefix(text[i:], "::"):
			i += 2
		case c == ':' && word(text[i+1:]) != "":
			return i
		case wordByte(c):
			for i < len(text) && wordByte(text[i]) {
				i++
			}
		default:
			i++
		}
	}
	return len(text)
}

// quoted returns the length of the quoted piece that text begins with. A
// doubled quote is two pieces side by side, which comes to the same.
func quoted(text string, quote byte) int {
	end := strings.IndexByte(text[1:], quote)
	if end < 0 {
		return len(text)
	}
	return end + 2
}

func until(text, end string) int {
	i := strings.Index(text, end)
	if i < 0 {
		return len(text)
	}
	return i + len(end)
}

// dollar returns the length of the dollar-quoted piece that text begins with, or 1.
func dollar(text string) int {
	tag := "$" + word(text[1:])
	if !strings.HasPrefix(text[len(tag):], "$") {
		return 1
	}
	tag += "$"
	end := strings.Index(text[len(tag):], tag)
	if end < 0 {
		return len(text)
	}
	return len(tag) + end + len(tag)
}

// word returns the name that text begins with.
func word(text string) string {
	n := 0
	for n < len(text) && wordByte(text[n]) {
		n++
	}
	if n > 0 && text[0] >= '0' && text[0] <= '9' {
		return ""
	}
	return text[:n]
}

func wordByte(c byte) bool {
	return c == '_' || c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9'
}

// replaceNames replaces the parameters that text names by what the given function makes of each.
func replaceNames(text string, by func(name string) (string, error)) (string, error) {
	var out strings.Builder
	for rest := text; rest != ""; {
		n := literal(rest)
		out.WriteString(rest[:n])
		rest = rest[n:]
		if rest == "" {
			break
		}
		name := word(rest[1:])
		placeholder, err := by(name)
		if err != nil {
			return "", err
		}
		out.WriteString(placeholder)
		rest = rest[1+len(name):]
	}
	return out.String(), nil
}
