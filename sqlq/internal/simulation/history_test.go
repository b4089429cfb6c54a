package simulation

import (
	"fmt"
	"strings"
	"sync"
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
	clock *clock

	mu   sync.Mutex // guards the fields below
	runs []run
	log  strings.Builder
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
	fmt.Fprintf(&h.log, "%7.3fs ", h.clock.now().Seconds())
	return h.log.Write(line)
}

func (h *history) String() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.log.String()
}
