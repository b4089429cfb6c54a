package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

var commits = database.Operation{DB: &database.Database{Dialect: fakeDialect{}}, Name: "commit"}

// fakeDB records the statements of each committed transaction. The statements are plain words. The
// writer tests use a fake because a real database cannot be made to fail at a given step.
type fakeDB struct {
	begin  func() error // called at the start of Begin
	commit func() error

	mu     sync.Mutex // guards the fields below
	groups [][]string
	conns  int // open now
}

func (d *fakeDB) Conn(context.Context) (driver.Conn, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.conns++
	return &fakeConn{d: d}, nil
}

func (d *fakeDB) committed() [][]string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.groups)
}

type fakeConn struct {
	driver.Conn
	d *fakeDB
}

func (c *fakeConn) Begin(context.Context, ...driver.Step) (driver.Tx, error) {
	if c.d.begin != nil {
		if err := c.d.begin(); err != nil {
			return nil, err
		}
	}
	return &fakeTx{d: c.d}, nil
}

func (c *fakeConn) Close() error {
	c.d.mu.Lock()
	defer c.d.mu.Unlock()
	c.d.conns--
	return nil
}

type fakeTx struct {
	driver.Tx
	d    *fakeDB
	said []string
}

func (x *fakeTx) Exec(_ context.Context, sql string, _ ...any) (int64, error) {
	x.said = append(x.said, sql)
	return 1, nil
}

func (x *fakeTx) Commit(context.Context, []driver.Step, []driver.Step) error {
	if x.d.commit != nil {
		if err := x.d.commit(); err != nil {
			return driver.Unsure(err)
		}
	}
	x.d.mu.Lock()
	defer x.d.mu.Unlock()
	x.d.groups = append(x.d.groups, x.said)
	return nil
}

func (x *fakeTx) Rollback(context.Context) error { return nil }

func (d *fakeDB) Exec(context.Context, string, ...any) (int64, error) { panic("not used") }

func (d *fakeDB) Query(context.Context, string, ...any) (driver.Rows, error) { panic("not used") }

func (d *fakeDB) Batch(context.Context, []driver.Step) error { panic("not used") }

// execWord returns a unit of work that executes word as a statement.
func execWord(word string) func(driver.Execer) error {
	return func(ex driver.Execer) error {
		_, err := ex.Exec(context.Background(), word)
		return err
	}
}

func TestWriter_ConcurrentUnitsShareTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &fakeDB{}
		w := &writer{op: commits, db: d, gate: driver.NewGate()}
		inside := make(chan struct{})
		proceed := make(chan struct{})
		var all sync.WaitGroup
		all.Go(func() {
			assert.NoError(t, w.run(t.Context(), func(ex driver.Execer) error {
				close(inside)
				<-proceed
				return execWord("first")(ex)
			}))
		})
		<-inside
		for i := range 3 {
			all.Go(func() { assert.NoError(t, w.run(t.Context(), execWord(fmt.Sprint(i)))) })
		}
		synctest.Wait()
		close(proceed)
		all.Wait()
		groups := d.committed()
		require.Len(t, groups, 1)
		assert.Len(t, groups[0], 4)
		require.NoError(t, w.close())
		assert.Zero(t, d.conns)
	})
}

func TestWriter_FailingUnitDoesNotFailOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &fakeDB{}
		w := &writer{op: commits, db: d}
		inside := make(chan struct{})
		proceed := make(chan struct{})
		boom := errors.New("boom")
		var all sync.WaitGroup
		var once sync.Once
		all.Go(func() {
			assert.NoError(t, w.run(t.Context(), func(ex driver.Execer) error {
				once.Do(func() { close(inside); <-proceed })
				return execWord("first")(ex)
			}))
		})
		<-inside
		all.Go(func() { assert.ErrorIs(t, w.run(t.Context(), func(driver.Execer) error { return boom }), boom) })
		synctest.Wait()
		all.Go(func() { assert.NoError(t, w.run(t.Context(), execWord("last"))) })
		synctest.Wait()
		close(proceed)
		all.Wait()
		assert.ElementsMatch(t, []string{"first", "last"}, slices.Concat(d.committed()...))
		require.NoError(t, w.close())
		assert.Zero(t, d.conns, "no connection is left behind")
	})
}

// No unit is run again.
func TestWriter_LostCommitReplyIsUnsureForAllUnits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost := errors.New("lost")
		d := &fakeDB{commit: func() error { return lost }}
		w := &writer{op: commits, db: d}
		inside := make(chan struct{})
		proceed := make(chan struct{})
		runs := 0
		var all sync.WaitGroup
		all.Go(func() {
			err := w.run(t.Context(), func(driver.Execer) error {
				runs++
				close(inside)
				<-proceed
				return nil
			})
			assert.True(t, driver.IsUnsure(err), "%v", err)
		})
		<-inside
		all.Go(func() {
			err := w.run(t.Context(), execWord("x"))
			assert.True(t, driver.IsUnsure(err), "%v", err)
			assert.ErrorIs(t, err, lost)
		})
		synctest.Wait()
		close(proceed)
		all.Wait()
		assert.Equal(t, 1, runs)
		require.NoError(t, w.close())
	})
}

func TestWriter_FailedBeginFailsAllWaiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begins := 0
		busy := errors.New("busy")
		d := &fakeDB{begin: func() error {
			begins++
			time.Sleep(5 * time.Second) // the database's busy timeout
			return busy
		}}
		w := &writer{op: commits, db: d}
		start := time.Now()
		var all sync.WaitGroup
		for range 5 {
			all.Go(func() { assert.ErrorIs(t, w.run(t.Context(), execWord("x")), busy) })
		}
		all.Wait()
		assert.Equal(t, 5*time.Second, time.Since(start))
		assert.Equal(t, 1, begins)
		require.NoError(t, w.close())
	})
}

func TestWriter_WaitEndsWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate := driver.NewGate()
		d := &fakeDB{}
		w := &writer{op: commits, db: d, gate: gate}
		require.NoError(t, driver.LockGate(t.Context(), gate))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		var all sync.WaitGroup
		for range 3 { // the first waits for the gate, the others for the first
			all.Go(func() { assert.ErrorIs(t, w.run(ctx, execWord("never")), context.DeadlineExceeded) })
		}
		all.Wait()
		assert.Equal(t, time.Second, time.Since(start))
		driver.UnlockGate(gate)
		require.NoError(t, w.run(t.Context(), execWord("after")))
		assert.Equal(t, [][]string{{"after"}}, d.committed())
		require.NoError(t, w.close())
	})
}

// A unit whose context ends while it waits for a stalled transaction is never run.
func TestWriter_WithdrawsCancelledUnit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &fakeDB{begin: func() error { time.Sleep(time.Minute); return nil }}
		w := &writer{op: commits, db: d}
		var all sync.WaitGroup
		all.Go(func() { assert.NoError(t, w.run(t.Context(), execWord("first"))) })
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		assert.ErrorIs(t, w.run(ctx, execWord("never")), context.DeadlineExceeded)
		assert.Equal(t, time.Second, time.Since(start))
		all.Wait()
		assert.Equal(t, [][]string{{"first"}}, d.committed())
		require.NoError(t, w.close())
	})
}

// Units run concurrently with random cancellations. Exactly the successful units are committed, and
// no call hangs.
func TestWriter_CommitsEachUnitOnceUnderLoad(t *testing.T) {
	d := &fakeDB{}
	w := &writer{op: commits, db: d, gate: driver.NewGate()}
	var mu sync.Mutex
	want := map[string]int{}
	var all sync.WaitGroup
	for g := range 16 {
		all.Go(func() {
			for i := range 200 {
				word := fmt.Sprintf("%d/%d", g, i)
				ctx, cancel := context.WithCancel(t.Context())
				if i%7 == 0 {
					go cancel()
				}
				err := w.run(ctx, func(ex driver.Execer) error {
					if i%11 == 0 {
						return errors.New("boom")
					}
					return execWord(word)(ex)
				})
				cancel()
				if err == nil {
					mu.Lock()
					want[word]++
					mu.Unlock()
				}
			}
		})
	}
	all.Wait()
	got := map[string]int{}
	for _, word := range slices.Concat(d.committed()...) {
		got[word]++
	}
	assert.Equal(t, want, got)
	require.NoError(t, w.close())
	assert.Zero(t, d.conns)
}

// The retry of a withheld row's settlement can overlap with the end of the session, or follow it.
func TestWriter_LateUnitClosesConnection(t *testing.T) {
	d := &fakeDB{}
	w := &writer{op: commits, db: d, gate: driver.NewGate()}
	require.NoError(t, w.run(t.Context(), func(driver.Execer) error {
		assert.NoError(t, w.close())
		assert.Equal(t, 1, d.conns, "the running unit keeps its connection")
		return nil
	}))
	assert.Zero(t, d.conns)
	require.NoError(t, w.run(t.Context(), execWord("late")))
	assert.Zero(t, d.conns)
}
