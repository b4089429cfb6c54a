package consume

import (
	"context"
	"math"
	"time"
)

// This file keeps limited values from starving a quiet one. Among many limited values, some value is
// nearly always below its limit for a moment, and its old rows would fill every search.

const (
	smallBacklog = 8    // rows; smaller backlogs are not ranked
	maxSurveyed  = 2048 // marks; a survey stops there, because each search visits every mark
)

// overtake gives every second search to the values with the smallest backlogs.
func (g *segment) overtake(ctx context.Context, f *search) error {
	g.overtook = !g.overtook
	if !g.overtook || f.full() {
		return nil
	}
	if time.Since(g.endAt) >= excludingPoll {
		if err := g.survey(ctx, f); err != nil {
			return err
		}
	}
	large := g.largeBacklogs(f.set)
	if len(large) == 0 {
		return nil
	}
	return g.readExcept(ctx, f, f.set.with(large))
}

// survey moves the frontier toward the end of the segment. It marks and counts each row, and claims
// none. Claims wait meanwhile, so a long survey continues in later searches.
func (g *segment) survey(ctx context.Context, f *search) error {
	all := *f.set
	all.everyRow = true
	began := time.Now()
	for len(g.marks) < maxSurveyed && time.Since(began) < excludingPoll {
		end, err := g.read(ctx, f, &all, &g.frontier, sweepPage)
		if err != nil {
			return err
		}
		if end {
			g.reachedEnd()
			break
		}
	}
	return nil
}

// largeBacklogs returns the values outside the set whose backlog is over twice the smallest of them.
func (g *segment) largeBacklogs(set *exclusions) (values []limitKey) {
	smallest := math.MaxInt32 / 2
	for value := range g.marks {
		if !set.has(value) {
			smallest = min(smallest, g.backlogs[value])
		}
	}
	for value, rows := range g.backlogs {
		if rows > max(2*smallest, smallBacklog) && !set.has(value) {
			values = append(values, value)
		}
	}
	return values
}
