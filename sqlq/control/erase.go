package control

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file removes what the table quotes from jobs. It removes all of it, because a job may have left its queue
// long ago, so no filter can tell whose key or error a row has. Workers store again what current jobs show them.

const (
	// erasedKey replaces the Key of a usageState. Every release writes back the key that it has read, and finds
	// the row by its id.
	erasedKey = "(erased)"
	// erasedMark is how storedReport.Erased appears in a row.
	erasedMark = `"erased":true`
	// unquotedFor is how long reports omit quotes after an erasure. A runtime finds its symptoms every 15 s at
	// most, and repeats the earlier ones until then.
	unquotedFor = 30 * time.Second
	// eraseTries bounds the writes of a report that its worker keeps replacing.
	eraseTries = 10
)

// EraseJobData removes the data of jobs from the control table: the keys in [Usage], and the errors and message
// IDs that workers have reported about their queues. Limits stay in force, and problems stay listed. A key
// or an error appears again with the next job that has it. A Limit or a pause for one key keeps that key.
//
// The app's DeleteJobs calls it. After DeleteJobsIn, call it once the transaction has committed. It needs SELECT
// and UPDATE, and returns nil if the table does not exist. If MySQL denies access to the table's name, the
// error matches [ErrNoTable].
func (c *Control) EraseJobData(ctx context.Context) error {
	queues, err := c.describe(ctx)
	if errors.Is(err, ErrNoTable) {
		if denied := admin.ConfirmAbsent(ctx, c.store.DB, c.store.DB.DB, c.store.Ref()); denied != nil {
			return fmt.Errorf("%w; if it exists, grant SELECT and UPDATE on it: %w", err, denied)
		}
		return nil
	}
	if err == nil {
		err = c.eraseKeys(ctx, queues)
	}
	for try, done := 0, false; err == nil && !done; try++ {
		if try == eraseTries {
			return c.store.Explain("erasing the data of jobs", errors.New("the reports of workers keep changing; repeat the call"))
		}
		done, err = c.eraseQuotes(ctx)
	}
	return c.store.Explain("erasing the data of jobs", err)
}

// replacement changes a part of a row's document, whatever its revision. A busy row would defeat a swap.
type replacement struct {
	parent, id, old, new string
}

// eraseKeys replaces the keys in usage rows, except for job types and for keys with their own limit or pause.
func (c *Control) eraseKeys(ctx context.Context, queues []Queue) error {
	named := make(map[scopeKey]bool)
	for _, q := range queues {
		for _, l := range q.Limits {
			named[scopeKey{l.By, l.Key}] = true
		}
		for _, p := range q.KeyPauses {
			named[scopeKey{p.By, p.Key}] = true
		}
	}
	beginning := func(by, key text) string {
		encoded, _ := json.Marshal(usageState{By: by, Key: key}) // no value can fail
		return strings.TrimSuffix(string(encoded), "}")
	}
	var all []replacement
	err := c.store.scan(ctx, "length(parent) = 32 AND state LIKE :usage", schema.Args{"usage": `{"by":%`}, func(parent, id string, r row) error {
		var u usageState
		err := c.store.decode(id, r, &u)
		if by := By(u.By); u.Key != "" && u.Key != erasedKey && by != ByType && !named[scopeKey{by, string(u.Key)}] {
			all = append(all, replacement{parent, id, beginning(u.By, u.Key), beginning(u.By, erasedKey)})
		}
		return err
	})
	if err != nil {
		return err
	}
	_, err = c.store.replace(ctx, all)
	return err
}

// eraseQuotes removes the quotes from all reports, and marks those of live workers, which would otherwise repeat
// them. It returns false if a worker has replaced its report meanwhile.
func (c *Control) eraseQuotes(ctx context.Context) (done bool, err error) {
	var all []replacement
	err = c.store.scan(ctx, "parent = :parent", schema.Args{"parent": workersParent}, func(parent, id string, r row) error {
		var report storedReport
		if err := c.store.decode(id, r, &report); err != nil || report.Erased {
			return err
		}
		report.omitQuotes()
		report.Interrupted, report.LongRuns = nil, nil
		report.Erased = true
		all = append(all, replacement{parent, id, r.state, encodeASCII(report)})
		return nil
	})
	if err != nil {
		return false, err
	}
	return c.store.replace(ctx, all)
}

// omitQuotes removes the errors and message IDs of symptoms that are about messages.
func (r *storedReport) omitQuotes() {
	for _, list := range [][]Attention{r.Attention, r.Notes} {
		for i, a := range list {
			if a.Queue != "" && a.Kind != symptom.Failing && a.Kind != symptom.Unchecked {
				list[i].Err, list[i].MessageID = "", ""
			}
		}
	}
}

// forgetQuotes runs when a reporter finds the mark of an erasure in its row.
func (r *reporter) forgetQuotes(open []*queueGate) {
	for _, g := range open {
		g.member.Watch.ForgetQuotes()
	}
	r.interrupted = nil
	r.unquotedUntil = time.Now().Add(unquotedFor)
}

// restoreKey puts an erased key back into u if a message of the scope is here, and reports whether it has.
func (s *scope) restoreKey(u *usageState, key text) bool {
	if u.Key != erasedKey || key == erasedKey || s.running+s.waiters == 0 {
		return false
	}
	u.Key = key
	return true
}

// scan visits the latest versions of the rows that meet a condition.
func (s *store) scan(ctx context.Context, condition string, args schema.Args, visit func(parent, id string, r row) error) error {
	ref, err := s.ref(ctx)
	if err != nil {
		return err
	}
	return s.Query(ctx, database.Primary(s.DB), "SELECT parent, id, revision, state FROM "+ref+" WHERE "+condition, args, func(rows driver.Rows) error {
		var parent, id string
		var r row
		if err := rows.Scan(&parent, &id, &r.revision, &r.state); err != nil {
			return err
		}
		return visit(parent, id, r)
	})
}

// replace applies replacements, and reports whether each has found its old text.
func (s *store) replace(ctx context.Context, all []replacement) (found bool, err error) {
	ref, err := s.ref(ctx)
	if err != nil {
		return false, err
	}
	query := "UPDATE " + ref + " SET revision = :to, state = REPLACE(state, :old, :new) WHERE parent = :parent AND id = :id AND REPLACE(state, :old, '') <> state"
	slices.SortFunc(all, func(a, b replacement) int { return cmp.Compare(a.id, b.id) }) // the lock order of a swap
	found = true
	for part := range slices.Chunk(all, maxIDs) {
		steps := make([]driver.Step, len(part))
		for i, r := range part {
			if steps[i], err = s.Step(query, schema.Args{"parent": r.parent, "id": r.id, "old": r.old, "new": r.new, "to": newRevision()}); err != nil {
				return false, err
			}
			steps[i].Touched = func(n int64) { found = found && n > 0 }
		}
		if err := s.DB.Batch(ctx, s.DB.Durable, func() []driver.Step { return steps }); err != nil {
			return false, err
		}
	}
	return found, nil
}
