package action

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle/deadletter"
)

// This file counts the messages of one dead-letter queue.

// countTime is how long a portable plan counts dead letters, once it has maxIDs of them.
const countTime = time.Second

// countLetters walks the selected dead letters, and records each with its time.
func (p *Plan) countLetters(ctx context.Context) error {
	s := p.selection
	p.counted = make(map[string]time.Time)
	began := time.Now()
	var ids []string // the first maxIDs
	var latest, deadline time.Time
	timed := true
	visit := func(l *deadletter.Letter) deadletter.Action {
		if p.isPortable() && p.Count >= maxIDs && (!timed || time.Now().After(deadline)) {
			p.AtLeast = true
			return deadletter.ActionStop
		}
		if p.Count++; p.Count <= maxIDs { // identical messages may share an ID
			ids = append(ids, l.ID)
			deadline = time.Now().Add(countTime)
		}
		p.counted[l.ID] = l.At
		p.Causes.Add(OfLetter(l))
		if len(p.Letters) < p.review.Sample {
			p.Letters = append(p.Letters, l)
		}
		timed = timed && !l.At.IsZero()
		latest = later(latest, l.At)
		if p.review.Step != nil {
			p.review.Step()
		}
		return deadletter.ActionKeep
	}
	query := deadletter.Query{Filter: s.LetterFilter(), Preview: max(p.review.Preview, 1), Limit: len(s.IDs), Newest: p.isPortable()}
	err := s.DeadLetters.Walk(ctx, query, visit)
	if query.Newest && errors.Is(err, errors.ErrUnsupported) {
		query.Newest = false
		err = s.DeadLetters.Walk(ctx, query, visit)
	}
	if !p.isPortable() {
		return err
	}
	if errors.Is(err, context.DeadlineExceeded) && p.Count > 0 && len(s.IDs) == 0 {
		p.AtLeast = true
		err = nil
	}
	// The newest match gives a bound by the backend's own clock. A broker shows that match last.
	if p.AtLeast && !query.Newest {
		latest = began.Truncate(time.Millisecond).Add(-time.Nanosecond) // brokers record milliseconds
	}
	if timed {
		p.Bounds.Until = boundAfter(latest)
	}
	switch isLarge := p.AtLeast || p.Count > maxIDs; {
	case isLarge && timed && p.AtLeast:
	case isLarge && timed:
		p.Bounds.Count = p.Count
	default:
		p.More = isLarge
		p.AtLeast = false
		p.Count = len(ids)
		p.Bounds.IDs = ids
		p.Bounds.Count = p.Count
	}
	return err
}

// addDeadTables counts the selected dead letters of a Table that are in separate tables.
func (p *Plan) addDeadTables(ctx context.Context) error {
	for _, q := range p.selection.Table.deadTables() {
		own := &Plan{selection: p.selection, change: p.change, review: &Review{}, Causes: p.Causes}
		own.selection.Table = nil
		own.selection.DeadLetters = q.Queue
		if err := own.countLetters(ctx); err != nil {
			return err
		}
		p.Causes = own.Causes
		p.Count += own.Count
		p.Queues = addShare(p.Queues, q.Listed, own.Count)
		p.tables = append(p.tables, own)
	}
	return nil
}

// letterFilter returns the filter that selects the dead letters of the plan.
func (p *Plan) letterFilter() deadletter.Filter {
	f := p.selection.LetterFilter()
	switch {
	case p.AtLeast:
		f.Until = p.Bounds.Until
	case p.counted != nil:
		f.Only = func(l *deadletter.Letter) bool {
			at, ok := p.counted[l.ID]
			return ok && at.Equal(l.At)
		}
	}
	return f
}
