package admin

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/steprows"
)

// This file deletes the rows of long workflows to which no job refers, as after retention or plain SQL.
//
// Rows commit together with the column that names their id, and a column never returns to an earlier id. A set of
// rows is therefore abandoned if the primary shows no such column after the set was seen.

const (
	sweepPage = 500 // jobs per query
	// sweepIdlePages is how many pages without an abandoned set end a round. The next round continues there.
	sweepIdlePages = 10
)

// stepSweep is what the sweep keeps between its rounds.
type stepSweep struct {
	q      *Queue
	usable bool   // the table of steps was checked, and nothing has failed since
	after  string // the last job that the pass has reached
}

// SweepStepRows deletes abandoned rows at an interval, until ctx ends. A round on an empty table is one query.
func (q *Queue) SweepStepRows(ctx context.Context, every time.Duration) {
	sweep := stepSweep{q: q}
	chore.Chore{
		Every: every, Name: "deleting the steps of deleted jobs", Effect: "the table of steps keeps their rows",
		Quiet: func(err error) bool { return errors.Is(err, steprows.ErrMissing) || q.db.Unavailable(err) }, // the consumers report an outage
	}.Run(ctx, func(ctx context.Context, _ *chore.Round) error {
		err := sweep.round(ctx)
		sweep.usable = err == nil
		return err
	})
}

func (s *stepSweep) round(ctx context.Context) error {
	for idle := 0; idle < sweepIdlePages; {
		call, end := s.admit(ctx)
		t, abandoned, err := s.nextPage(call)
		end()
		for i := 0; i < len(abandoned) && err == nil; i++ {
			err = database.Paced(ctx, s.q.db, func() error {
				call, end := s.admit(ctx)
				defer end()
				return t.DeleteSet(call, abandoned[i])
			})
		}
		if err != nil || s.after == "" {
			return err
		}
		if len(abandoned) == 0 {
			idle++
		}
	}
	return nil
}

func (s *stepSweep) admit(ctx context.Context) (_ context.Context, end func()) {
	return database.Admit(ctx, s.q.db, admission.Purge, s.q.table.Name, purgeTimeout)
}

// nextPage advances the pass, and returns the abandoned sets among those that it has passed.
func (s *stepSweep) nextPage(ctx context.Context) (t *steprows.Table, abandoned []steprows.Set, err error) {
	db := s.q.db
	j, err := s.q.jobsOn(ctx, db.DB)
	if err != nil {
		return nil, nil, err
	}
	t = j.stepRows()
	if !s.usable {
		if unusable, err := t.Check(ctx, db.DB, steprows.Select, steprows.Delete); unusable != nil || err != nil {
			return nil, nil, errors.Join(unusable, err)
		}
		s.usable = true
	}
	sets, err := t.Sets(ctx, s.after, sweepPage)
	if err != nil {
		return nil, nil, err
	}
	if s.after = ""; len(sets) >= sweepPage {
		s.after = sets[len(sets)-1].Job
	}
	// The start of the column clears most sets, and may come from a replica.
	column := "t." + j.l.Q(schema.RoleSteps)
	sets, err = j.withoutUsed(ctx, db.DB, sets, schema.StepsStart(column), func(start string, set steprows.Set) bool {
		return strings.Contains(start, `"id":"`+set.ID+`"`)
	})
	if err != nil || len(sets) == 0 {
		return nil, nil, err
	}
	if err := j.checkSeesAllJobs(ctx, t); err != nil {
		return nil, nil, err
	}
	abandoned, err = j.withoutUsed(ctx, database.Primary(db), sets, column, func(column string, set steprows.Set) bool {
		log, err := steplog.Parse([]byte(column))
		return err != nil || log.Rows.ID == set.ID // an unreadable column may be repaired, or be of a newer release
	})
	return t, abandoned, err
}

// withoutUsed removes the sets whose job exists and uses them. uses gets the value of field for that job.
func (j *jobs) withoutUsed(ctx context.Context, ex driver.Execer, sets []steprows.Set, field string, uses func(string, steprows.Set) bool) ([]steprows.Set, error) {
	byJob := make(map[string][]steprows.Set, len(sets))
	for _, set := range sets {
		byJob[set.Job] = append(byJob[set.Job], set)
	}
	ids := j.l.ParseIDs(slices.Collect(maps.Keys(byJob)))
	err := j.readByID(ctx, ex, ids, []string{j.l.Out(schema.RoleID, "t"), field}, noLock, func(rows driver.Rows) error {
		var id any
		var value sql.NullString
		err := rows.Scan(&id, &value)
		job := schema.IDText(id)
		byJob[job] = slices.DeleteFunc(byJob[job], func(set steprows.Set) bool { return uses(value.String, set) })
		return err
	})
	return slices.Concat(slices.Collect(maps.Values(byJob))...), err
}

// checkSeesAllJobs fails if a policy may hide a job whose rows this account sees, because that job would look deleted.
func (j *jobs) checkSeesAllJobs(ctx context.Context, t *steprows.Table) error {
	db := j.q.db
	reason, _, err := db.Dialect.Hides(ctx, db.DB, j.l.Place(), j.l.Name)
	if err != nil || reason == "" {
		return err
	}
	if hasPolicies, err := t.HasRowSecurity(ctx, db.DB); err != nil || hasPolicies {
		return err
	}
	return fmt.Errorf("%s; grant BYPASSRLS, or enable row-level security on the table of steps, with a policy that shows no rows of hidden jobs", reason)
}
