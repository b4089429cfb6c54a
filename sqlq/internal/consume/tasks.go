package consume

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// tasks tracks background work, so that its owner can end it and wait for it.
type tasks struct {
	ctx     context.Context // ends with stop
	cancel  context.CancelFunc
	mu      sync.RWMutex // orders the start of a task and stop
	running sync.WaitGroup
}

// newTasks returns tasks whose context has the values of ctx, which must never end.
func newTasks(ctx context.Context) *tasks {
	t := new(tasks)
	t.ctx, t.cancel = context.WithCancel(ctx)
	return t
}

func (t *tasks) admit() bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.ctx.Err() != nil {
		return false
	}
	t.running.Add(1)
	return true
}

// do runs a task on the calling goroutine. After stop it does nothing, and returns errEnded.
func (t *tasks) do(task func(context.Context) error) error {
	if !t.admit() {
		return errEnded
	}
	defer t.running.Done()
	return task(t.ctx)
}

// start runs a task on a new goroutine. After stop it does nothing.
func (t *tasks) start(task func(context.Context)) {
	if !t.admit() {
		return
	}
	go func() {
		defer t.running.Done()
		task(t.ctx)
	}()
}

// startOne is like start, but does nothing while the previous task with the same flag is running.
func (t *tasks) startOne(running *atomic.Bool, task func(context.Context)) {
	if running.Swap(true) {
		return
	}
	t.start(func(ctx context.Context) {
		defer running.Store(false)
		task(ctx)
	})
}

// after runs a task after a delay, unless stop or the timer's Stop comes first.
func (t *tasks) after(delay time.Duration, task func(context.Context)) *time.Timer {
	return time.AfterFunc(delay, func() { t.start(task) })
}

// stop cancels the tasks' context, and admits no more tasks.
func (t *tasks) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cancel()
}

// wait waits for stopped tasks, and reports whether they returned before ctx ended.
func (t *tasks) wait(ctx context.Context) bool {
	done := make(chan struct{})
	go func() {
		t.running.Wait()
		close(done)
	}()
	select {
	case <-done:
		return true
	case <-ctx.Done():
		return false
	}
}
