package action_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// large is more than a form names.
const large = 1250

// site is a table with the queues a and b, which are consumed.
type site struct {
	*testing.T
	db    *engine.Database
	queue *engine.Queue // a
}

func newSite(t *testing.T) site {
	db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return site{t, db.Database(), sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "a"))}
}

func (s site) add(n int, m settle.Message) {
	require.NoError(s, s.queue.Publish(s.Context(), slices.Repeat([]settle.Message{m}, n)...))
}

// addDead adds dead letters of the queue a.
func (s site) addDead(n int, cause string) {
	s.add(n, settle.Message{To: "a.dead"})
	sqltest.Exec(s, s.db, "UPDATE jobs SET attempt = 2, final_state = 'dead', cause = ? WHERE queue = 'a.dead' AND final_state IS NULL", cause)
}

func (s site) count(where string) int {
	return sqltest.One[int](s, s.db, "SELECT COUNT(*) FROM jobs WHERE processed_at IS NULL AND "+where)
}

func (s site) table() *action.Table {
	d := action.Directory{Consumers: []action.Consumer{{Jobs: s.queue, DeadLetter: "a.dead"}, {Jobs: s.queue.WithQueue("b"), DeadLetter: "b.dead"}}}
	return &action.Table{Jobs: s.queue, Groups: d.Groups(s.Context(), s.queue)}
}

func (s site) plan(sel action.Selection, kind action.Kind, r *action.Review) *action.Plan {
	p, err := sel.Plan(s.Context(), action.Change{Kind: kind}, r)
	require.NoError(s, err)
	return p
}

func (s site) apply(p *action.Plan) action.Result {
	r, err := p.Apply(s.Context(), nil)
	require.NoError(s, err)
	return r
}

// confirm makes a plan and calls meanwhile. With portable, it returns the plan that another process makes
// from the bounds.
func (s site) confirm(sel action.Selection, kind action.Kind, portable bool, meanwhile func()) *action.Plan {
	p := s.plan(sel, kind, &action.Review{Portable: portable})
	meanwhile()
	if !portable {
		return p
	}
	assert.LessOrEqual(s, len(p.Bounds.IDs), 1000)
	sel.Within = &p.Bounds
	return s.plan(sel, kind, nil)
}

// eachWay runs a test on one queue and on a table, with a small and a large plan, in one process and in two.
func eachWay(t *testing.T, test func(s site, inTable, portable bool, n int)) {
	for _, n := range []int{3, large} {
		for _, inTable := range []bool{false, true} {
			for _, portable := range []bool{false, true} {
				t.Run(fmt.Sprintf("%d/table=%v/portable=%v", n, inTable, portable), func(t *testing.T) { test(newSite(t), inTable, portable, n) })
			}
		}
	}
}

func (s site) jobs(inTable bool) action.Selection {
	if inTable {
		return action.Selection{Table: s.table()}
	}
	return action.Selection{Queue: s.queue}
}

func (s site) letters(inTable bool) action.Selection {
	if inTable {
		return action.Selection{Table: s.table(), States: []sqlq.JobState{sqlq.JobDead}}
	}
	return action.Selection{DeadLetters: s.queue.DeadLetters("a.dead")}
}

func TestPlan_KeepsJobsThatMoveBetweenWaitingStatesAndSparesLaterOnes(t *testing.T) {
	eachWay(t, func(s site, inTable, portable bool, n int) {
		s.add(n, settle.Message{Key: "acme", Delay: time.Hour})
		s.add(1, settle.Message{Key: "other"})
		sqltest.Exec(s, s.db, "UPDATE jobs SET attempt = 2 WHERE id % 2 = 0")
		sel := s.jobs(inTable)
		sel.Key = "acme"
		p := s.confirm(sel, action.Cancel, portable, func() {
			sqltest.Exec(s, s.db, "UPDATE jobs SET retry_after = (SELECT MIN(retry_after) FROM jobs) WHERE id % 3 = 0")
			s.add(2, settle.Message{Key: "acme"})
		})
		assert.Equal(s, n, s.apply(p).Done)
		assert.Equal(s, 3, s.count("queue = 'a'"))
	})
}

func TestPlan_SparesMessagesThatAreDeadLetteredLater(t *testing.T) {
	eachWay(t, func(s site, inTable, portable bool, n int) {
		s.addDead(n, "timeout")
		p := s.confirm(s.letters(inTable), action.Delete, portable, func() {
			s.add(1, settle.Message{Delay: time.Hour})
			s.addDead(1, "new")
			later := "(SELECT MAX(retry_after) FROM jobs)"
			sqltest.Exec(s, s.db, "UPDATE jobs SET retry_after = "+later+" WHERE id = 1 OR cause = 'new'") // 1 has failed again
		})
		assert.Equal(s, n-1, s.apply(p).Done)
		assert.Equal(s, 2, s.count("queue = 'a.dead'"))
	})
}

func TestPlan_OfOneStateSkipsAJobThatLeavesIt(t *testing.T) {
	s := newSite(t)
	s.add(2, settle.Message{Delay: time.Hour})
	p := s.plan(action.Selection{Queue: s.queue, States: []sqlq.JobState{sqlq.JobScheduled}}, action.Cancel, nil)
	sqltest.Exec(t, s.db, "UPDATE jobs SET attempt = 2 WHERE id = 1")
	r := s.apply(p)
	assert.Equal(t, []int{1, 1}, []int{r.Done, r.Skipped})
}

func TestPlan_TakesEffectOnce(t *testing.T) {
	s := newSite(t)
	s.add(1, settle.Message{})
	require.NoError(t, s.queue.Cancel(t.Context(), "1"))
	p := s.plan(action.Selection{Queue: s.queue, IDs: []string{"1", "01"}}, action.RunAgain, nil)
	assert.Equal(t, 1, s.apply(p).Done)
	_, err := p.Apply(t.Context(), nil)
	require.ErrorIs(t, err, action.ErrApplied)
	assert.Equal(t, 1, s.count("queue = 'a'"))
}

func TestPlan_RejectsBoundsThatNoLongerHold(t *testing.T) {
	s := newSite(t)
	s.add(1, settle.Message{Delay: time.Hour})
	s.add(large, settle.Message{})
	sel := action.Selection{Queue: s.queue, States: []sqlq.JobState{sqlq.JobReady}}
	sel.Within = &s.plan(sel, action.SetPriority, &action.Review{Portable: true}).Bounds
	require.NoError(t, s.queue.Reschedule(t.Context(), "1", 0))
	_, err := sel.Plan(t.Context(), action.Change{Kind: action.SetPriority}, nil)
	assert.Equal(t, &action.ExcessError{Matching: large + 1, Confirmed: large}, err)

	sel.Within = &action.Bounds{Count: 2 * large}
	_, err = sel.Plan(t.Context(), action.Change{Kind: action.Cancel}, nil)
	assert.ErrorIs(t, err, action.ErrUnbounded)
}

func TestPlan_ShowsARareErrorBesideAFrequentOne(t *testing.T) {
	eachWay(t, func(s site, inTable, portable bool, n int) {
		if portable && !inTable && n == large {
			n = 900 // counting beyond 1,000 has a time limit
		}
		s.addDead(1, "disk full")
		for i := range 6 {
			s.addDead(1, fmt.Sprintf("order %d: no stock", 48150+i))
		}
		s.addDead(n, "order 48150: no stock")
		p := s.plan(s.letters(inTable), action.Delete, &action.Review{Portable: portable})
		texts, more := p.Causes.Errors()
		assert.Len(s, texts, 5)
		assert.Contains(s, texts, "disk full")
		assert.True(s, more)
		assert.Equal(s, n+7, p.Count)
	})
}

func TestPlan_SelectsDeadLettersByAPatternOfTheirCause(t *testing.T) {
	for _, inTable := range []bool{false, true} {
		s := newSite(t)
		s.addDead(2, "order 48150: no stock")
		s.addDead(1, "no stock for order 7")
		sel := s.letters(inTable)
		sel.Cause = "order …: no stock"
		assert.Equal(t, 2, s.apply(s.plan(sel, action.Redrive, nil)).Done)
		assert.Equal(t, 2, s.count("queue = 'a'"))
	}
}

func TestPlan_ReportsASharedGroupThatItSkips(t *testing.T) {
	s := newSite(t)
	s.addDead(1, "timeout")
	d := action.Directory{Consumers: []action.Consumer{{Jobs: s.queue, DeadLetter: "a.dead"}, {Jobs: s.queue.WithQueue("b"), DeadLetter: "a.dead"}}}
	sel := s.letters(true)
	sel.Table = &action.Table{Jobs: s.queue, Groups: d.Groups(t.Context(), s.queue), Queues: []string{"b*"}}
	p := s.plan(sel, action.Delete, nil)
	require.Len(t, p.Skipped, 1)
	assert.Equal(t, "a.dead", p.Skipped[0].Group)
	assert.Zero(t, s.apply(p).Done)
}

// slowQueue ends each walk at a deadline, after two dead letters.
type slowQueue struct{ deadletter.Queue }

func (q slowQueue) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	query.Limit = 2
	if err := q.Queue.Walk(ctx, query, visit); err != nil {
		return err
	}
	return context.DeadlineExceeded
}

func TestPlan_IsPartialAfterADeadlineOnlyIfPortable(t *testing.T) {
	s := newSite(t)
	s.addDead(5, "timeout")
	sel := action.Selection{DeadLetters: slowQueue{s.queue.DeadLetters("a.dead")}}
	_, err := sel.Plan(t.Context(), action.Change{Kind: action.Delete}, &action.Review{})
	require.ErrorIs(t, err, context.DeadlineExceeded)

	p := s.plan(sel, action.Delete, &action.Review{Portable: true})
	assert.True(t, p.AtLeast)
	sel = s.letters(false)
	sel.Within = &p.Bounds
	assert.Equal(t, 5, s.apply(s.plan(sel, action.Delete, nil)).Done)
}

func TestPlan_OfAnEmptyQueueSparesALaterDeadLetter(t *testing.T) {
	s := newSite(t)
	p := s.confirm(s.letters(false), action.Delete, false, func() { s.addDead(1, "late") })
	assert.Zero(t, s.apply(p).Done)
	assert.Equal(t, 1, s.count("queue = 'a.dead'"))
}

func TestLetterFilter_MatchesThePartsOfACauseInOrder(t *testing.T) {
	matches := func(pattern, cause string) bool {
		f := action.Selection{Cause: pattern}.LetterFilter()
		return f.Match(&deadletter.Letter{Cause: cause})
	}
	assert.True(t, matches("order …: timeout", "order 10031: timeout"))
	assert.True(t, matches("a long c…", "a long cause, and more"))
	assert.True(t, matches("", ""))
	assert.False(t, matches("order …: timeout", "order 10031: refused"))
	assert.False(t, matches("order …timeout", "timeout of order 10031"))
}

func TestApply_EarlyEndCountsNoIDAsMissing(t *testing.T) {
	s := newSite(t)
	s.addDead(4, "timeout")
	sel := action.Selection{DeadLetters: slowQueue{s.queue.DeadLetters("a.dead")}, IDs: []string{"1", "2", "3", "4"}}
	r, err := s.plan(sel, action.Redrive, nil).Apply(t.Context(), nil)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	assert.Equal(t, action.Result{Total: 4, Done: 2}, r)

	sel.DeadLetters = s.queue.DeadLetters("a.dead")
	assert.Equal(t, action.Result{Total: 4, Done: 2, Missing: 2}, s.apply(s.plan(sel, action.Redrive, nil)))
}

// slowSelection ends its context when it is asked for all scheduled jobs.
type slowSelection struct {
	sqlq.Browser
	expire func()
}

func (q slowSelection) SelectJobs(ctx context.Context, f sqlq.JobFilter) ([]string, error) {
	if f.State != sqlq.JobScheduled {
		return q.Browser.SelectJobs(ctx, f)
	}
	q.expire()
	return nil, ctx.Err()
}

// expiring is a context whose deadline passes on request.
type expiring struct {
	context.Context
	hasExpired atomic.Bool
}

func (c *expiring) Err() error {
	if c.hasExpired.Load() {
		return context.DeadlineExceeded
	}
	return c.Context.Err()
}

func TestPlan_FitsIntoAFormAfterADeadline(t *testing.T) {
	s := newSite(t)
	s.add(2*large, settle.Message{Delay: time.Hour})
	sqltest.Exec(t, s.db, "UPDATE jobs SET attempt = 2 WHERE id % 2 = 0")
	ctx := &expiring{Context: t.Context()}
	sel := action.Selection{Queue: slowSelection{s.queue, func() { ctx.hasExpired.Store(true) }}}
	p, err := sel.Plan(ctx, action.Change{Kind: action.RunNow}, &action.Review{Portable: true})
	require.NoError(t, err)
	assert.True(t, p.More)
	assert.Equal(t, []int{1000, 1000}, []int{p.Count, len(p.Bounds.IDs)})
}
