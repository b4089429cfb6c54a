package job_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
)

// Each generated handler is interrupted by each fault at every point: before and after every read,
// write and commit, and after every effect. Its result, effects and keys must be those of a run
// without faults, and that run must match a plain evaluation of the handler.
func TestSteps_SurviveAFaultAtEveryPoint(t *testing.T) {
	services.Extended(t)
	checkPrograms(t, 20, 6)
}

func TestSteps_SurviveFaultsInLargerHandlers(t *testing.T) {
	services.TestAll(t)
	checkPrograms(t, 60, 10)
}

func checkPrograms(t *testing.T, count uint64, maxEffects int) {
	captureLog(t)
	for seed := range count {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			p := newProgram(seed, maxEffects)
			whole := p.simulate(t, "", 0)
			for _, f := range []fault{crash, outage, restore, downgrade} {
				if f == downgrade && !p.uniqueNames {
					continue
				}
				for point := 1; point <= whole.points; point++ {
					got := p.simulate(t, f, point)
					require.Equal(t, whole.result, got.result, got)
					require.Equal(t, whole.keys, got.keys, got)
					if f == outage && !(p.has[parallel] && p.has[failsOnce]) { // one attempt can have several failures
						require.Equal(t, whole.retries, got.retries, got)
					}
				}
			}
		})
	}
}

type fault string

const (
	crash     fault = "crash"
	outage    fault = "outage"    // one statement or its reply is lost
	restore   fault = "restore"   // a crash that loses every commit since the enqueue
	downgrade fault = "downgrade" // a crash that leaves the column as an earlier release writes it
)

type nodeKind string

const (
	step      nodeKind = "step"
	stepTx    nodeKind = "stepTx"
	loop      nodeKind = "loop"
	loopTx    nodeKind = "loopTx"
	sleep     nodeKind = "sleep"
	parallel  nodeKind = "parallel"
	failsOnce nodeKind = "failsOnce" // a step whose error the handler returns
	retried   nodeKind = "retried"   // a step that fails once, and that the handler calls again
)

// node is a statement of a generated handler.
type node struct {
	Kind nodeKind
	Name string
	N    int // iterations, or hours of sleep
	Body []node
}

type program struct {
	body        []node
	has         map[nodeKind]bool
	goroutines  int
	wantHours   map[string]int // of each effect
	uniqueNames bool           // otherwise every loop and iteration uses the same names
}

func newProgram(seed uint64, maxEffects int) *program {
	random := rand.New(rand.NewPCG(seed, 1))
	for {
		p := &program{has: map[nodeKind]bool{}, uniqueNames: seed%3 == 0, wantHours: map[string]int{}}
		p.body = p.generate(random, 2, new(int))
		evaluate(p.body, "", 0, p.wantHours)
		if len(p.wantHours) > maxEffects/2 && len(p.wantHours) <= maxEffects {
			return p
		}
	}
}

// generate returns statements with the given depth. names counts the names of their scope.
func (p *program) generate(random *rand.Rand, depth int, names *int) []node {
	kinds := []nodeKind{step, stepTx, loopTx, sleep, sleep, failsOnce}
	if depth > 0 {
		kinds = append(kinds, retried, loop, loop, loop, parallel, parallel)
	}
	body := make([]node, 2)
	for i := range body {
		*names++
		n := node{Kind: kinds[random.IntN(len(kinds))], Name: fmt.Sprint(*names), N: 1 + random.IntN(3)}
		p.has[n.Kind] = true
		switch {
		case n.Kind == loop:
			n.Body = p.generate(random, depth-1, new(int))
		case depth > 0 && n.Kind != stepTx && n.Kind != loopTx && n.Kind != sleep:
			n.Body = p.generate(random, depth-1, names)
		}
		if n.Kind == parallel {
			for branch := range n.Body {
				p.goroutines++
				addSuffix(n.Body[branch:branch+1], fmt.Sprint("g", p.goroutines))
			}
		}
		body[i] = n
	}
	return body
}

// addSuffix renames the steps of a goroutine, which must not share names with another.
func addSuffix(body []node, suffix string) {
	for i := range body {
		body[i].Name += suffix
		addSuffix(body[i].Body, suffix)
	}
}

// evaluate adds the hour of each effect to hours, and returns the hour at which body ends.
func evaluate(body []node, path string, now int, hours map[string]int) int {
	for _, n := range body {
		at := path + "." + n.Name
		switch n.Kind {
		case sleep:
			now += n.N
		case parallel:
			now = max(evaluate(n.Body[:1], at, now, hours), evaluate(n.Body[1:], at, now, hours))
		case loop, loopTx:
			for i := range n.N {
				iteration := fmt.Sprint(at, "#", i)
				now = evaluate(n.Body, iteration, now, hours)
				hours[iteration] = now
			}
		default:
			now = evaluate(n.Body, at, now, hours)
			hours[at] = now
		}
	}
	return now
}

// simulation is one job of a program, with its database and the service that receives its effects.
type simulation struct {
	record.Writer // unused
	*program
	t       *testing.T
	fault   fault
	faultAt int
	start   time.Time
	result  string
	retries int
	cancel  context.CancelFunc

	mu        sync.Mutex // guards the fields below while the handler runs
	points    int
	crashed   bool
	column    []byte
	keys      map[string]string // by the path of each effect
	hours     map[string]int    // of each effect's first occurrence
	failed    map[string]bool
	completed map[string]bool // effects that must not happen again
}

const seededColumn = `{"seed":"s"}`

var (
	errOutage = errors.New("connection reset")
	errFailed = errors.New("the step failed")
)

func (s *simulation) String() string {
	return fmt.Sprintf("%s at point %d of %v", s.fault, s.faultAt, s.body)
}

// simulate delivers a job until it succeeds, and compares its effects with those of evaluate.
func (p *program) simulate(t *testing.T, f fault, point int) *simulation {
	s := &simulation{
		program: p, fault: f, faultAt: point, column: []byte(seededColumn),
		keys: map[string]string{}, hours: map[string]int{}, failed: map[string]bool{}, completed: map[string]bool{},
	}
	synctest.Test(t, func(t *testing.T) {
		s.t = t
		s.start = time.Now()
		for run := 0; !s.deliver(); run++ {
			require.Less(t, run, 100, s)
		}
	})
	want := p.wantHours
	require.Len(t, slices.Compact(slices.Sorted(maps.Values(s.keys))), len(want), "each effect has its own key: %v", s)
	for path, hour := range want {
		require.True(t, s.completed[path], "%s is missing: %v", path, s)
		require.GreaterOrEqual(t, s.hours[path], hour, "%s is early: %v", path, s)
	}
	if f != restore {
		require.Equal(t, want, s.hours, s)
	}
	return s
}

// deliver runs the handler once, and reports whether the job has succeeded.
func (s *simulation) deliver() bool {
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	s.cancel = cancel
	s.crashed = false
	router := job.NewRouter()
	order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) (err error) {
		s.result, err = s.sequence(ctx, s.body, "")
		return err
	})
	o := router.Handler()(ctx, &settle.Delivery{Type: order.Name(), Body: []byte(`""`), Attempt: 1, Native: s})
	switch {
	case s.crashed && s.fault == restore:
		s.column = []byte(seededColumn)
		clear(s.completed)
	case s.crashed && s.fault == downgrade:
		s.column = withoutScopes(s.t, s.column)
	case s.crashed:
	case o.Action() == settle.ActionAck:
		return true
	case o.Action() == settle.ActionSnooze:
		<-time.After(o.Delay())
	default:
		require.ErrorIs(s.t, o.Cause(), errFailed, s)
		s.retries++
	}
	return false
}

func withoutScopes(t *testing.T, column []byte) []byte {
	log, err := steplog.Parse(column)
	require.NoError(t, err)
	for i := range log.Entries {
		log.Entries[i].Scope = ""
		log.Entries[i].Parent = ""
	}
	text, err := steplog.Log{Header: steplog.Header{Seed: log.Seed}, Entries: log.Entries}.Encode()
	require.NoError(t, err)
	return []byte(text)
}

func (s *simulation) sequence(ctx context.Context, body []node, path string) (results string, err error) {
	for _, n := range body {
		result, err := s.statement(ctx, n, path+"."+n.Name)
		if err != nil {
			return "", err
		}
		results += result
	}
	return results, nil
}

type simulatedCursor struct {
	Next    int
	Results string
}

func (s *simulation) statement(ctx context.Context, n node, path string) (string, error) {
	name := n.Name
	if s.uniqueNames {
		name = path
	}
	function := func(ctx context.Context, tx *simulatedTx, path string, iteration int) (string, error) {
		if s.uniqueNames { // the keys of earlier releases
			assert.Equal(s.t, fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendf(nil, "s %d %s", iteration, name))), job.IdempotencyKey(ctx), s)
		}
		nested, err := s.sequence(ctx, n.Body, path)
		if err != nil {
			return "", err
		}
		return nested + "(" + path + ")", s.effect(ctx, tx, n.Kind, path)
	}
	iteration := func(ctx context.Context, tx *simulatedTx, c simulatedCursor) (simulatedCursor, bool, error) {
		result, err := function(ctx, tx, fmt.Sprint(path, "#", c.Next), c.Next)
		return simulatedCursor{c.Next + 1, c.Results + result}, c.Next+1 < n.N, err
	}
	switch n.Kind {
	case sleep:
		return "", job.Sleep(ctx, name, time.Duration(n.N)*time.Hour)
	case parallel:
		return s.branches(ctx, n.Body, path)
	case stepTx:
		return job.StepTx(ctx, s, name, func(ctx context.Context, tx *simulatedTx) (string, error) { return function(ctx, tx, path, 0) })
	case loopTx:
		last, err := job.LoopTx(ctx, s, name, simulatedCursor{}, iteration)
		return last.Results, err
	case loop:
		last, err := job.Loop(ctx, name, simulatedCursor{}, func(ctx context.Context, c simulatedCursor) (simulatedCursor, bool, error) {
			return iteration(ctx, nil, c)
		})
		return last.Results, err
	}
	for {
		result, err := job.Step(ctx, name, func(ctx context.Context) (string, error) { return function(ctx, nil, path, 0) })
		if n.Kind != retried || !errors.Is(err, errFailed) {
			return result, err
		}
	}
}

// branches runs the statements in parallel. They start in the opposite order after the fault.
func (s *simulation) branches(ctx context.Context, body []node, path string) (string, error) {
	results := make([]string, len(body))
	functions := make([]branch, len(body))
	s.mu.Lock()
	reversed := s.points >= s.faultAt && s.fault != ""
	s.mu.Unlock()
	for i := range body {
		functions[i] = func(ctx context.Context) (err error) {
			if reversed == (i == 0) {
				<-time.After(time.Millisecond)
			}
			results[i], err = s.sequence(ctx, body[i:i+1], path)
			return err
		}
	}
	err := job.Parallel(ctx, functions...)
	return strings.Join(results, ""), err
}

func (s *simulation) effect(ctx context.Context, tx *simulatedTx, kind nodeKind, path string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.crashed {
		return settle.ErrLeaseLost
	}
	key, repeated := s.keys[path]
	if repeated {
		assert.Equal(s.t, key, job.IdempotencyKey(ctx), "the key of %s: %v", path, s)
	} else {
		s.keys[path] = job.IdempotencyKey(ctx)
		s.hours[path] = int(time.Since(s.start).Hours())
	}
	assert.False(s.t, s.completed[path], "%s is repeated: %v", path, s)
	if (kind == failsOnce || kind == retried) && !s.failed[path] {
		s.failed[path] = true
		return errFailed
	}
	err := s.point()
	if tx != nil {
		tx.broken = err
		return err
	}
	s.completed[path] = s.fault == outage // even before it is stored
	return nil
}

// point returns the error of the fault if its time has come. The caller holds mu.
func (s *simulation) point() error {
	s.points++
	switch {
	case s.points == s.faultAt && s.fault == outage:
		return errOutage
	case s.points == s.faultAt, s.crashed:
		s.crashed = true
		s.cancel()
		return settle.ErrLeaseLost
	}
	return nil
}

// roundTrip runs a statement between two points.
func (s *simulation) roundTrip(statement func()) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.point(); err != nil {
		return err
	}
	statement()
	return s.point()
}

// commit stores the column. An effect is complete once its result is in it.
func (s *simulation) commit(column []byte) {
	s.column = column
	text := string(column)
	for path := range s.keys {
		s.completed[path] = s.completed[path] || strings.Contains(text, "("+path+")")
	}
}

func (s *simulation) Record() record.Writer    { return s }
func (s *simulation) StepStore() steplog.Store { return s }
func (s *simulation) Seed() string             { return "unused" }
func (s *simulation) Retryable(err error) bool { return errors.Is(err, errOutage) }

func (s *simulation) LockLimit() time.Duration { return time.Minute }

// A job outside an app has no rows.
func (s *simulation) CheckRows(context.Context) error { return errors.ErrUnsupported }

func (s *simulation) LoadRows(context.Context, string) ([][]byte, error) {
	return nil, errors.ErrUnsupported
}

func (s *simulation) Load(context.Context, int) (column []byte, err error) {
	err = s.roundTrip(func() { column = s.column })
	return column, err
}

func (s *simulation) Swap(_ context.Context, tx any, next *steplog.Write) (head string, err error) {
	err = s.roundTrip(func() {
		if head = steplog.Head(s.column); head != next.OldHead {
			return
		}
		column := []byte(next.Column)
		head = steplog.Head(column)
		if tx == nil {
			s.commit(column)
		} else {
			tx.(*simulatedTx).column = column
		}
	})
	return head, err
}

type simulatedTx struct {
	engine.Execer // unused
	column        []byte
	broken        error
}

func (s *simulation) Database() *engine.Database {
	return &engine.Database{Shared: func(context.Context) (*engine.Shared, error) { return new(engine.Shared), nil }}
}

func (s *simulation) HandlerTx(context.Context, ...engine.Step) (engine.HandlerTx[*simulatedTx], error) {
	tx := new(simulatedTx)
	return engine.HandlerTx[*simulatedTx]{
		Native: tx, Exec: tx,
		Intact:   func(context.Context) error { return nil },
		Commit:   func() error { return s.roundTrip(func() { s.commit(tx.column) }) },
		Rollback: func() error { return tx.broken },
	}, s.roundTrip(func() {})
}
