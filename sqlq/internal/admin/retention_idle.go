package admin

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file skips the rounds of retention that have nothing to delete. The queues of a table share the
// statements of this check. Only this check reuses a layout.
// A round that deletes reads the tables again, because they may have gained batches.

var idleTask = outage.Task{Name: "checking whether retention has rows to delete", Effect: "every round reads the table's layout again"}

// skipRound reports whether the purges of the last full round still find nothing to delete.
func (r *retention) skipRound(ctx context.Context, purges []*purge) bool {
	if len(purges) == 0 {
		return false
	}
	if r.KeepDead > 0 && r.checkDeadQueue(ctx) != nil { // the full round reports the error
		return false
	}
	idle := true
	var err error
	for i := 0; i < len(purges) && idle; i++ {
		idle, err = purges[i].advanceIfIdle(ctx)
	}
	if err == nil || r.q.db.Answered(err) { // the full round reports an outage
		r.idleCheck.Record(ctx, r.Logger, idleTask, err)
	}
	return idle
}

// advanceIfIdle moves the position to the cutoff if there is no row to delete between the two. It sends
// one query, and none after an interruption.
func (p *purge) advanceIfIdle(ctx context.Context) (idle bool, err error) {
	if p.start.walk != nil {
		return false, nil
	}
	d := p.db.Dialect
	args := p.args(schema.Args{"from": p.start.time})
	var searches []string
	for i, r := range p.start.ranges {
		level := fmt.Sprint("level", i)
		args[level] = r.level
		r.where = strings.ReplaceAll(r.where, ":level", ":"+level)
		searches = append(searches, d.First(p.search("1 AS settle_n", r, p.start.time), 1))
	}
	if p.needsRanges() { // any dead letter may bring a new priority
		searches = []string{(&depthCounter{l: p.l}).first(1, "1 AS settle_n", schema.IndexOrder(p.l))}
	}
	for i, search := range searches {
		searches[i] = "(SELECT COUNT(*) FROM (" + search + ") AS c)"
	}
	text := fmt.Sprintf("SELECT %s AS settle_a, %s AS settle_b", d.Out(schema.RoleLockedUntil, p.l.Column(p.time), p.cutoff()), strings.Join(searches, " + "))
	var cutoff any
	var found int
	_, err = schema.QueryNamed(ctx, d, database.Merged(p.db, admission.Purge, p.l.Name), text, args, &cutoff, &found)
	if err != nil || found > 0 {
		return false, err
	}
	if p.needsRanges() {
		p.start.ranges = nil
	}
	p.start.time = cutoff
	return true, nil
}
