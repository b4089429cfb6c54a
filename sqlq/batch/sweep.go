package batch

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the changes that no notice has reported: those of a process that has crashed, runs no
// service or sends no notices, and those of plain SQL. A round reads the newest closed batches, which are
// the most likely to change, and one page of the others. Its cost therefore does not depend on their
// number.

const (
	newestRows = 100
	sweepRows  = 400 // batches per page
	// sweepRest is like pollRest for a table with more closed batches than one round reads.
	sweepRest = 50
)

// sweep is the position of a service among the closed batches. It is safe for concurrent use.
type sweep struct {
	mu     sync.Mutex // guards the fields below
	before string     // the next page has lower ids; empty for the first page
	kept   map[string]bool
}

// keep makes the next round check batches, wherever its page is.
func (w *sweep) keep(ids ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.kept == nil {
		w.kept = make(map[string]bool)
	}
	for _, id := range ids {
		w.kept[id] = true
	}
}

func (w *sweep) position() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.before
}

// advance sets the position, and removes the kept batches.
func (w *sweep) advance(before string) (kept []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	kept = slices.Collect(maps.Keys(w.kept))
	w.before, w.kept = before, nil
	return kept
}

// nextPage returns the batches of a round, and the closed ones among them. isPartial reports that it has left some out.
func (s *store) nextPage(ctx context.Context) (ids, closed []string, isPartial bool, err error) {
	const ofPage, ofNewest, ofCancelling = 0, 1, 2
	newest := func(part int, state State, condition string, rows int) string {
		return fmt.Sprintf("SELECT id, %d FROM (SELECT id FROM %s WHERE state = '%s'%s ORDER BY id DESC LIMIT %d) AS b", part, s.batches, state, condition, rows)
	}
	before := s.sweep.position()
	text := newest(ofPage, Closed, "", sweepRows)
	if before != "" {
		text = newest(ofPage, Closed, " AND id < :before", sweepRows) + " UNION ALL " + newest(ofNewest, Closed, "", newestRows)
	}
	text += fmt.Sprintf(" UNION ALL SELECT id, %d FROM %s WHERE state = '%s'", ofCancelling, s.batches, Cancelling)
	var parts [3][]string
	err = s.query(ctx, s.db.DB, text, schema.Args{"before": before}, func(rows driver.Rows) error {
		var id string
		var part int
		err := rows.Scan(&id, &part)
		parts[part] = append(parts[part], id)
		return err
	})
	if err != nil {
		return nil, nil, false, err
	}
	next := ""
	if len(parts[ofPage]) == sweepRows {
		next = slices.Min(parts[ofPage])
	}
	closed = slices.Concat(parts[ofPage], parts[ofNewest])
	ids = slices.Concat(closed, parts[ofCancelling], s.sweep.advance(next))
	s.quiet.notePage(len(ids) > 0, next == "")
	slices.Sort(ids)
	return slices.Compact(ids), closed, before != "" || next != "", nil
}

// finishAll is one round of the sweep. A batch that fails does not hold up the others.
func finishAll(ctx context.Context, s *store) (pause time.Duration, err error) {
	poll, end := database.Admit(ctx, s.db, admission.Poll, s.Name(), callTimeout)
	began := time.Now()
	ids, closed, isPartial, err := s.nextPage(poll)
	all, failed := s.candidates(poll, ids)
	err = cmp.Or(err, failed)
	var orphans []string
	if err == nil && s.child.used.Load() {
		orphans, err = s.findOrphans(poll, closed)
	}
	end()
	if err != nil || len(all) > 0 || len(orphans) > 0 {
		s.quiet.end()
	}
	took := time.Since(began)
	pause = max(s.options.Every, min(pollRest*took, maxRest))
	if isPartial {
		pause = max(pause, min(sweepRest*took, maxRest))
	}
	for _, id := range orphans {
		err = cmp.Or(err, s.cancelOrphan(ctx, id))
	}
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] }) // so that processes share the work
	for _, c := range all {
		result, failed := s.tryFinish(ctx, c)
		if failed != nil && err == nil {
			err = fmt.Errorf("finishing batch %q: %w", c.id, failed)
		}
		if result.done {
			pause = min(pollRest*took, maxRest) // the next page may have more
		} else {
			s.sweep.keep(c.id)
		}
	}
	return pause, err
}
