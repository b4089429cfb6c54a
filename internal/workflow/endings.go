package workflow

import (
	"sync"
	"sync/atomic"
)

// This file reports the end of a job, or of its run, to those who wait for it in the same process. A notice
// is only a hint: a waiter reads the job to be sure, and polls for what other processes do.

// JobRef identifies a job within a process.
type JobRef struct {
	DB        any // an *engine.Database
	Table, ID string
	// Run refers to the job's current run instead, which ends when its worker releases the unfinished job.
	Run bool
}

var endings struct {
	count   atomic.Int64 // of all channels in watched
	mu      sync.Mutex
	watched map[JobRef]map[chan struct{}]bool
}

// WatchEnd returns a channel that receives a value after this process has ended the job, until stop is called.
func WatchEnd(job JobRef) (ended <-chan struct{}, stop func()) {
	c := make(chan struct{}, 1)
	endings.mu.Lock()
	defer endings.mu.Unlock()
	if endings.watched == nil {
		endings.watched = make(map[JobRef]map[chan struct{}]bool)
	}
	if endings.watched[job] == nil {
		endings.watched[job] = make(map[chan struct{}]bool)
	}
	endings.watched[job][c] = true
	endings.count.Add(1)
	return c, func() {
		endings.mu.Lock()
		defer endings.mu.Unlock()
		endings.count.Add(-1)
		delete(endings.watched[job], c)
		if len(endings.watched[job]) == 0 {
			delete(endings.watched, job)
		}
	}
}

// WatchesEnds reports whether any job is watched. It takes no lock.
func WatchesEnds() bool { return endings.count.Load() > 0 }

// IsWatched reports whether someone in this process waits for the end of a job.
func IsWatched(job JobRef) bool {
	endings.mu.Lock()
	defer endings.mu.Unlock()
	return endings.watched[job] != nil
}

// AnnounceEnd notifies the watchers of a job whose end has committed. It does not block.
func AnnounceEnd(job JobRef) {
	endings.mu.Lock()
	defer endings.mu.Unlock()
	for c := range endings.watched[job] {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}
