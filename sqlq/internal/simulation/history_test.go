package simulation

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
)

// A run is one call of a job's handler.
type run struct {
	job, process int
	attempt      int
	began, ended time.Duration
	err          error // nil, errPlanned, or what interrupted the run
	stepFinished bool  // the function of the job's Step ran to its end
}

// A history records what the handlers did and what the apps logged. It is safe for concurrent use.
type history struct {
	start time.Time

	mu   sync.Mutex // guards the fields below
	runs []run
	log  strings.Builder
}

// newHistory returns a history that is printed if the test fails.
func newHistory(t *testing.T) *history {
	h := &history{start: time.Now()}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("history:\n%v", h)
		}
	})
	return h
}

// logger returns the logger of a process.
func (h *history) logger(process int) *slog.Logger {
	return slog.New(slog.NewTextHandler(h, nil)).With("process", process)
}

func (h *history) add(r run) {
	fmt.Fprintf(h, "process %d ends attempt %d of job %d, begun at %v: error %v\n", r.process, r.attempt, r.job, r.began, r.err)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.runs = append(h.runs, r)
}

// runsOf returns the runs of a job, in the order in which they ended.
func (h *history) runsOf(job int) []run {
	h.mu.Lock()
	defer h.mu.Unlock()
	var runs []run
	for _, r := range h.runs {
		if r.job == job {
			runs = append(runs, r)
		}
	}
	return runs
}

// Write adds a line to the log.
func (h *history) Write(line []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	fmt.Fprintf(&h.log, "%7.3fs ", time.Since(h.start).Seconds())
	return h.log.Write(line)
}

func (h *history) String() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.log.String()
}
