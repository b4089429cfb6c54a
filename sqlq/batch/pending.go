package batch

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds a pending member among many dead ones. The index of batches does not separate the
// two, so a process surveys such a batch once, and then watches the members that should end last.
// A survey only decides when to try a finish; the finish itself counts all members.

const (
	fewMembers     = 64  // unprocessed members that a poll reads without a survey
	watchedMembers = 32  // per survey
	sampledRows    = 256 // the most rows that a search reads, unless it surveys the batch
	// A survey without pending members is reused for restPerDead for each dead one, up to maxReuse.
	restPerDead = time.Millisecond
	maxReuse    = 2 * time.Minute
	forgetAfter = 10 * time.Minute
)

// survey describes the unprocessed members of a batch.
type survey struct {
	pending []memberRef // some of the pending members; empty only if there is none

	// These are set if no member is pending.
	lastDead time.Time // the latest dead-lettering, by the database's clock
	expires  time.Time
	failure  error // of the finish that followed

	stored time.Time
}

// deadSurvey returns the survey of n dead members. last is the latest dead-lettering, in Unix microseconds.
func deadSurvey(last, n int64) survey {
	return survey{lastDead: time.UnixMicro(max(last, 0)), expires: time.Now().Add(min(time.Duration(n)*restPerDead, maxReuse))}
}

// surveyKey includes the state, so that closing or cancelling a batch takes effect immediately.
type surveyKey struct {
	id    string
	state State
}

// surveys remembers the latest survey of each batch. The zero value is empty.
type surveys struct {
	mu    sync.Mutex // guards the fields below
	known map[surveyKey]survey
	swept time.Time
}

func (c *surveys) get(key surveyKey) survey {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.known[key]
}

func (c *surveys) put(key surveyKey, v survey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.known == nil {
		c.known = make(map[surveyKey]survey)
	}
	v.stored = time.Now()
	c.known[key] = v
	if time.Since(c.swept) > forgetAfter {
		maps.DeleteFunc(c.known, func(_ surveyKey, v survey) bool { return time.Since(v.stored) > forgetAfter })
		c.swept = v.stored
	}
}

// findPending updates the survey of a batch. reused reports that it has not read the batch, because a
// recent survey found no pending member.
func (s *store) findPending(ctx context.Context, memory *surveys, key surveyKey) (v survey, reused bool, err error) {
	known := memory.get(key)
	if len(known.pending) > 0 {
		ids := make([]any, len(known.pending))
		for i, ref := range known.pending {
			ids[i] = ref.id
		}
		watched := fmt.Sprintf("%s AS t WHERE %s", s.layout.Ref(), s.layout.Among("t"))
		v.pending, err = s.pendingAmong(ctx, watched, schema.Args{"id": key.id, "among": s.db.Dialect.List(ids)})
	}
	if err == nil && len(v.pending) == 0 { // the watched members may have added others
		newest := fmt.Sprintf("%s AS t ORDER BY %s DESC", s.layout.Ref(), s.column(schema.RoleID))
		v.pending, err = s.pendingAmong(ctx, newest, schema.Args{"id": key.id})
	}
	if err == nil && len(v.pending) == 0 {
		if time.Now().Before(known.expires) {
			return known, true, nil
		}
		v, err = s.survey(ctx, key.id)
	}
	if err == nil {
		memory.put(key, v)
	}
	return v, false, err
}

// pendingAmong returns pending members of the batch :id among the first rows t that from selects. It
// starts with those most likely to be stuck: the most failed attempts, and then the longest wait.
func (s *store) pendingAmong(ctx context.Context, from string, args schema.Args) ([]memberRef, error) {
	running := fmt.Sprintf("CASE WHEN %s THEN 1 ELSE 0 END", s.leased()) // a claim counts its attempt in advance
	from = fmt.Sprintf("(SELECT %s FROM %s LIMIT %d) AS t WHERE %s = :id AND %s IS NULL AND %s",
		s.stateColumns(), from, sampledRows, s.column(schema.RoleBatch), s.column(schema.RoleProcessedAt), s.live())
	from += fmt.Sprintf(" ORDER BY %s - %s DESC, %[2]s, %s LIMIT %d", s.column(schema.RoleAttempt), running, s.due(), watchedMembers)
	return s.refs(ctx, fmt.Sprint(isPending), from, args)
}

// survey reads all unprocessed members of a batch, and returns the pending ones that are due last.
func (s *store) survey(ctx context.Context, id string) (v survey, err error) {
	count := "count(*) OVER ()"
	if _, ok := s.db.Dialect.(schema.InMemorySorter); ok { // a window would buffer every member
		count = "(SELECT count(*) FROM " + s.unprocessed("", ":id") + ")"
	}
	text := fmt.Sprintf("SELECT %s, %s, CASE WHEN %s THEN %d ELSE %d END, %s, %s FROM (SELECT %s FROM %s) AS t ORDER BY 3, 4 DESC, 1 DESC LIMIT %d",
		s.layout.Out(schema.RoleID, "t"), s.group(), s.live(), isPending, isDead, s.due(), count,
		s.stateColumns(), s.byIndex(s.unprocessed("", ":id"), "ASC"), watchedMembers)
	err = s.query(ctx, s.db.DB, text, schema.Args{"id": id}, func(rows driver.Rows) error {
		var ref memberRef
		var due, total int64
		err := rows.Scan(&ref.id, &ref.queue, &ref.category, &due, &total)
		if ref.category == isPending {
			v.pending = append(v.pending, ref)
		} else if len(v.pending) == 0 && v.expires.IsZero() {
			v = deadSurvey(due, total)
		}
		return err
	})
	return v, err
}

// stateColumns returns the columns that identify a member t and its state.
func (s *store) stateColumns() string {
	columns := s.column(schema.RoleID)
	for _, r := range []schema.Role{schema.RoleGroup, schema.RoleBatch, schema.RoleAttempt, schema.RoleRetryAfter, schema.RoleLockedUntil, schema.RoleProcessedAt} {
		if s.layout.Has(r) {
			columns += ", " + s.column(r)
		}
	}
	return columns
}

// due returns when a member t is due or was dead-lettered, in Unix microseconds. Without a column for
// that, it is the current time.
func (s *store) due() string {
	if !s.layout.Has(schema.RoleRetryAfter) {
		return s.side.Clock()
	}
	return s.layout.Out(schema.RoleRetryAfter, "t")
}

// hasMany returns the condition that the batch b has more than fewMembers unprocessed members.
func (s *store) hasMany() string {
	return fmt.Sprintf("(SELECT 1 FROM %s LIMIT 1 OFFSET %d) IS NOT NULL", s.byIndex(s.unprocessed("", "b.id"), "DESC"), fewMembers)
}
