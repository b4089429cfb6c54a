package schema

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Param is a named parameter of a statement.
type Param uint8

const (
	paramID Param = iota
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
	ParamFloorID
	ParamFloors
	ParamLevels
	paramTransaction
	ParamIDs
	ParamAttempts
	ParamTokens
	ParamNextTokens
	ParamDelays
	ParamCauses
	ParamRows
	paramAmong
	paramGroups
	paramBatch
	paramStarted
	paramRecord                                           // the first of [RecordValues]
	ParamRecords = paramRecord + Param(len(recordParams)) // the first of their lists
)

const (
	paramUnique = ParamRecords + Param(len(recordParams)+iota)
	paramHoldFor
	paramHoldGroup
	paramHoldID
	paramHoldHeaders
	paramAbsent
	paramSuperseded
	paramCutoff
	paramSteps // the first of [StepsValues], which their lists follow
	paramCount = paramSteps + 2*Param(len(stepsParams))
)

var paramNames = [paramCount]string{
	"id", "attempt", "token", "next_token", "now", "delay", "lease", "limit", "scan", "group", "dead", "cause", "held",
	"payload", "priority", "headers", "key", "before", "since", "until", "expires",
	"floor", "floor_id", "floors", "levels", "transaction",
	"ids", "attempts", "tokens", "next_tokens", "delays", "causes", "rows", "among", "groups", "batch",
	"started", "ending", "cut", "state", "result", "report", "endings", "cuts", "states", "results", "reports",
	"unique", "hold_for", "hold_group", "hold_id", "hold_headers", "absent", "superseded", "cutoff",
	"old_text", "new_text", "old_texts", "new_texts",
}

// Statement is SQL with its parameters in the order that the driver expects.
type Statement struct {
	SQL    string
	Params []Param
}

// Values holds the arguments for a statement's parameters. A statement uses only those that it
// names. Times and durations are in microseconds, and times come from the process clock.
type Values struct {
	ID                       any
	Attempt                  int64
	Token, NextToken         any
	Now, Delay, Lease, Limit int64
	Scan, Priority, Before   int64
	Since, Until             int64 // of dead letters
	Group, Dead              string
	Cause, Key, Headers      any
	Held, Payload            any
	Expires                  any // time until expiry; nil means never
	Floor, FloorID, Floors   any // the position of the claim cursor
	Levels                   any // the priorities that have delayed rows
	Transaction              any
	Among                    any           // the ids that a claim includes or excludes
	Groups                   string        // a JSON list of the groups that a shared poll checks
	Batch                    any           // the id of the batch that a new row joins; nil: none
	Lists                    *RowLists     // nil: none
	Unique                   *UniqueKey    // nil: none
	Record                   *RecordValues // the values for one row, or their lists; nil: none
	Steps                    *StepsValues  // like Record
}

// UniqueKey is a message's unique key, and the values of the row that holds the key for a period.
type UniqueKey struct {
	Key     string
	HoldFor int64 // microseconds; 0 if no row holds the key
	Group   string
	ID      any   // of that row
	Headers any   // of that row; see [OwnedHoldRow]
	Absent  int64 // the first result of [KeyGuards].Peek, or 0
	Waiting bool  // the message holds the key only while it waits
	Kept    bool  // the hold lasts as long as the message's row; see [KeptKey]
	Replace bool  // it replaces the waiting message; implies Waiting

	Superseded any // the [PredecessorKey] for an in-flight row that loses the key, or nil
	Cutoff     any // Delay minus Unique.MaxWait, in microseconds; nil without MaxWait
}

// RowLists holds the values of many rows as parallel lists.
type RowLists struct{ IDs, Attempts, Tokens, NextTokens, Delays, Causes, Rows any }

func (v *Values) of(p Param) any {
	switch p {
	case paramID:
		return v.ID
	case paramAttempt:
		return v.Attempt
	case paramToken:
		return v.Token
	case paramNextToken:
		return v.NextToken
	case paramNow:
		return v.Now
	case paramDelay:
		return v.Delay
	case paramLease:
		return v.Lease
	case paramLimit:
		return v.Limit
	case paramScan:
		return v.Scan
	case paramGroup:
		return v.Group
	case paramDead:
		return v.Dead
	case paramCause:
		return v.Cause
	case paramHeld:
		return v.Held
	case paramPayload:
		return v.Payload
	case paramPriority:
		return v.Priority
	case paramHeaders:
		return v.Headers
	case paramKey:
		return v.Key
	case paramBefore:
		return v.Before
	case paramSince:
		return v.Since
	case paramUntil:
		return v.Until
	case paramExpires:
		return v.Expires
	case paramFloor:
		return v.Floor
	case ParamFloorID:
		return v.FloorID
	case ParamFloors:
		return v.Floors
	case ParamLevels:
		return v.Levels
	case paramTransaction:
		return v.Transaction
	case paramAmong:
		return v.Among
	case paramGroups:
		return v.Groups
	case paramBatch:
		return v.Batch
	case paramStarted:
		return record.Start(v.Now)
	}
	switch {
	case v.Record != nil && p >= paramRecord && p < ParamRecords+Param(len(v.Record)):
		return v.Record[int(p-paramRecord)%len(v.Record)]
	case v.Steps != nil && p >= paramSteps:
		return v.Steps[int(p-paramSteps)%len(v.Steps)]
	case v.Unique != nil && p >= paramUnique:
		return v.Unique.of(p)
	case v.Lists != nil:
		return v.Lists.of(p)
	}
	return nil
}

func (u *UniqueKey) of(p Param) any {
	switch p {
	case paramUnique:
		return u.Key
	case paramHoldFor:
		return u.HoldFor
	case paramHoldGroup:
		return u.Group
	case paramHoldID:
		return u.ID
	case paramHoldHeaders:
		return u.Headers
	case paramAbsent:
		return u.Absent
	case paramSuperseded:
		return u.Superseded
	case paramCutoff:
		return u.Cutoff
	}
	return nil
}

func (l *RowLists) of(p Param) any {
	switch p {
	case ParamIDs:
		return l.IDs
	case ParamAttempts:
		return l.Attempts
	case ParamTokens:
		return l.Tokens
	case ParamNextTokens:
		return l.NextTokens
	case ParamDelays:
		return l.Delays
	case ParamCauses:
		return l.Causes
	case ParamRows:
		return l.Rows
	}
	return nil
}

// Args returns the statement's arguments.
func (s *Statement) Args(v *Values) []any {
	all := make([]any, len(s.Params))
	for i, p := range s.Params {
		all[i] = v.of(p)
	}
	return all
}

// Exec runs the statement and returns how many rows it touched.
func (s *Statement) Exec(ctx context.Context, db driver.Execer, v *Values) (int64, error) {
	return db.Exec(ctx, s.SQL, s.Args(v)...)
}

// Column runs the query and returns its only column.
func (s *Statement) Column(ctx context.Context, db driver.Execer, v *Values) (all []any, err error) {
	rows, err := db.Query(ctx, s.SQL, s.Args(v)...)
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

// Names reports whether the statement takes p.
func (s *Statement) Names(p Param) bool { return slices.Contains(s.Params, p) }

// CompileStatement replaces the names in text, such as :id, with the dialect's placeholders. It
// ignores names in quotes, in comments and after another colon.
func CompileStatement(d Dialect, text string) (*Statement, error) {
	s := &Statement{}
	numbered := d.Placeholder(1) != d.Placeholder(2)
	sql, err := replaceNames(text, func(name string) (string, error) {
		p := slices.Index(paramNames[:], name)
		if p < 0 {
			return "", fmt.Errorf("unknown parameter :%s; valid parameters are %s", name, strings.Join(prefixed(paramNames[:paramSteps]), ", "))
		}
		at := slices.Index(s.Params, Param(p))
		if at < 0 || !numbered {
			s.Params = append(s.Params, Param(p))
			at = len(s.Params) - 1
		}
		return d.Placeholder(at + 1), nil
	})
	if err != nil {
		return nil, err
	}
	s.SQL = sql
	return s, nil
}

// Compile replaces the named parameters in text with the dialect's placeholders. It returns zero
// values as arguments, for use with EXPLAIN.
func Compile(d Dialect, text string) (string, []any, error) {
	s, err := CompileStatement(d, text)
	if err != nil {
		return "", nil, err
	}
	return s.SQL, s.Args(&Values{}), nil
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

// quoted returns the length of the quoted string at the start of text. A doubled quote is treated
// as two adjacent strings, which is equivalent.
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

// replaceNames replaces each parameter in text with the result of the given function.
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

// Args maps the names of a statement's parameters to their values.
type Args map[string]any

// Bind replaces named parameters such as :id with the dialect's placeholders, and returns the
// arguments in order. It ignores names in quotes, in comments and after a double colon.
func Bind(d Dialect, text string, args Args) (string, []any, error) {
	var values []any
	at := make(map[string]int, len(args))
	numbered := d.Placeholder(1) != d.Placeholder(2)
	sql, err := replaceNames(text, func(name string) (string, error) {
		n, seen := at[name]
		if !seen || !numbered {
			value, ok := args[name]
			if !ok {
				return "", fmt.Errorf("sqlq: missing value for parameter :%s", name)
			}
			values = append(values, value)
			n = len(values)
			at[name] = n
		}
		return d.Placeholder(n), nil
	})
	return sql, values, err
}

// NewRowID stands for the new row's id in the second statement of [Dialect.Follow].
const NewRowID = "settle_new_id"

// Micros converts a duration to microseconds. It rounds up, so that a delay is never shortened.
func Micros(d time.Duration) int64 {
	us := d.Microseconds()
	if d%time.Microsecond > 0 {
		us++
	}
	return us
}

func CompileAll(l *Layout, texts []string) ([]*Statement, error) {
	all := make([]*Statement, len(texts))
	for i, text := range texts {
		var err error
		if all[i], err = CompileStatement(l.d, text); err != nil {
			return nil, err
		}
	}
	return all, nil
}
