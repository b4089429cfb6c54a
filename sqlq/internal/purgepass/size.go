package purgepass

import (
	"cmp"
	"sync"
	"time"
)

const (
	// target is how long a transaction should take on a server that answers promptly.
	target = time.Second
	// maxGrowth is the largest factor between the rows of a transaction and the next size.
	maxGrowth = 32
	// firstRows is the size without a recent measurement.
	firstRows = 8
	// staleAfter is the pause after which a fast table may have become slow, as through a new trigger.
	staleAfter = 30 * time.Second
	// probeEvery is the number of slow transactions after which the time for one row is measured again.
	probeEvery = 10
)

// Sizer chooses how many rows one transaction deletes. A trigger or a foreign key without an index can
// make each row slow, and a fixed number of rows would then always time out.
//
// A transaction should take a second, or twice as long as one that deletes a single row if that is
// longer. The size starts small, and grows while transactions are faster. After a transaction that is
// much slower, the next one probes the server with a single row. The size shrinks only if the probe
// shows that fewer rows are faster, so it stays large on a server where every statement is slow.
//
// The zero value is ready to use. A Sizer is safe for concurrent use.
type Sizer struct {
	mu      sync.Mutex    // guards the fields below
	rows    int           // the size; 0 before the first call of Rows
	single  time.Duration // of a transaction that deletes one row; 0 if unknown
	latest  time.Time     // the end of the latest transaction that has deleted a row
	slow    int           // transactions over target/2 since single was measured
	suspect sample        // the transaction that awaits a probe, if any
}

// sample is a transaction that has deleted rows.
type sample struct {
	rows int
	took time.Duration
}

// fit returns the number of rows that would take the given time at the pace of the sample.
func (s sample) fit(limit time.Duration) int {
	return max(1, min(maxGrowth*s.rows, int(limit*time.Duration(s.rows)/max(s.took, time.Millisecond))))
}

// exceeds reports whether the sample is so much slower than limit that noise does not explain it.
func (s sample) exceeds(limit time.Duration) bool { return s.took > limit*3/2 }

// Rows returns the size of the next transaction, from 1 to most.
func (s *Sizer) Rows(most int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.suspect.rows > 0 {
		return 1
	}
	if s.limit() == target && time.Since(s.latest) > staleAfter {
		s.rows = min(cmp.Or(s.rows, firstRows), firstRows)
		s.single = 0
	}
	return min(s.rows, most)
}

// Measure runs a transaction, adjusts the size to its duration, and returns its results. transaction
// returns the number of rows that it has deleted, and should not wait for a turn.
func (s *Sizer) Measure(transaction func() (rows int64, err error)) (rows int64, err error) {
	began := time.Now()
	rows, err = transaction()
	s.record(sample{int(rows), time.Since(began)}, err)
	return rows, err
}

func (s *Sizer) record(last sample, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err != nil && last.exceeds(s.limit()): // the pace is unknown, as after a timeout
		s.rows = 1
	case err == nil && last.rows > 0:
		s.adjust(last)
	}
}

// adjust applies a successful transaction.
func (s *Sizer) adjust(last sample) {
	s.latest = time.Now()
	s.single = min(s.single, last.took)
	if last.rows == 1 {
		s.single = last.took
		s.slow = 0
	} else if last.took > target/2 {
		s.slow++
	}
	limit := s.limit()
	switch {
	case s.suspect.rows > 0 && last.rows == 1:
		if fit := s.suspect.fit(limit); fit > s.rows || s.suspect.exceeds(limit) {
			s.rows = fit
		}
		s.suspect = sample{}
	case last.exceeds(limit), s.slow >= probeEvery, s.slow > 0 && s.single == 0:
		s.suspect = last
	default:
		s.rows = max(s.rows, last.fit(limit))
	}
}

// limit returns how long a transaction should take.
func (s *Sizer) limit() time.Duration { return max(target, 2*s.single) }

// Split returns a function that deletes the rows in [from, to) of one page. It calls part for each
// transaction, and stops at the first error. A later call skips the rows up to the last part that has
// succeeded, so a failed range can be bisected from left to right. part must call [Sizer.Measure].
func (s *Sizer) Split(part func(from, to int) error) func(from, to int) error {
	done := 0
	return func(from, to int) error {
		for from = max(from, done); from < to; from = done {
			end := from + s.Rows(to-from)
			if err := part(from, end); err != nil {
				return err
			}
			done = end
		}
		return nil
	}
}
