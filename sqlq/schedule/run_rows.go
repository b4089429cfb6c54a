package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file stores the job ids of an entry's latest runs. They are in the id of one row, the run row, because
// last_at is too short and each further row would slow every poll. One UPDATE replaces that id, provided that
// it is still as it was read. It follows the commit of the runs, so it can neither fail nor repeat them.
//
// Processes that record a name's first runs concurrently each insert a row. Readers merge those rows.

const (
	// runPrefix begins the id of a run row. It cannot collide with an entry's start row, because no result
	// of escape begins with `\j`.
	runPrefix = startPrefix + `\jobs `
	maxRuns   = 5

	skippedMark = "skipped"
)

var recordTask = outage.Task{Name: "recording the runs of schedules", Effect: "the web UI lacks recent runs", Once: true}

// runRows returns the beginning of the ids of a name's run rows.
func runRows(name string) string { return runPrefix + digest(escape(name)) + " " }

// runRow is the content of a name's run rows.
type runRow struct {
	id    string // of the row that was written last; empty if there is none
	table string // the tableDigest of the table that has the jobs
	runs  []Run  // newest first
}

// tableDigest identifies the table of a result of describeTarget.
func tableDigest(target string) string { return digest(tableOf(target)) }

// readRunRow merges the run rows of a name. It skips runs that it cannot parse.
func readRunRow(rows map[string]stamp, name string) (merged runRow) {
	prefix := runRows(name)
	for _, id := range newestFirst(rows, prefix) {
		table, list, _ := strings.Cut(strings.TrimPrefix(id, prefix), " ")
		if merged.id == "" {
			merged = runRow{id: id, table: table}
		}
		for text := range strings.FieldsSeq(list) {
			if run, ok := parseRun(text); ok && table == merged.table && !slices.Contains(merged.runs, run) {
				merged.runs = append(merged.runs, run)
			}
		}
	}
	slices.SortStableFunc(merged.runs, func(a, b Run) int { return b.At.Compare(a.At) })
	merged.runs = recent(merged.runs)
	return merged
}

// recent returns the first maxRuns of runs, which are newest first. If all of them were skipped, the last
// yields to the run that has the entry's last job.
func recent(runs []Run) []Run {
	i := slices.IndexFunc(runs, func(run Run) bool { return !run.Skipped })
	if i >= maxRuns {
		return append(slices.Clone(runs[:maxRuns-1]), runs[i])
	}
	return runs[:min(len(runs), maxRuns)]
}

// newestFirst returns the ids that begin with prefix, by descending time. Invalid times are last.
func newestFirst(rows map[string]stamp, prefix string) []string {
	ids := slices.DeleteFunc(slices.Collect(maps.Keys(rows)), func(id string) bool { return !strings.HasPrefix(id, prefix) })
	slices.SortFunc(ids, func(a, b string) int {
		first, _ := rows[a].time()
		second, _ := rows[b].time()
		return cmp.Or(second.Compare(first), strings.Compare(a, b))
	})
	return ids
}

// formatRun returns a run as ASCII text without spaces, such as "1798896600,start,4711".
func formatRun(run Run) string {
	text := fmt.Sprintf("%d,%s,%s", run.At.Unix(), run.Trigger, url.QueryEscape(run.JobID))
	if run.Skipped {
		text += "," + skippedMark
	}
	return text
}

func parseRun(text string) (Run, bool) {
	fields := strings.Split(text, ",")
	if len(fields) < 3 {
		return Run{}, false
	}
	seconds, timeErr := strconv.ParseInt(fields[0], 10, 64)
	id, idErr := url.QueryUnescape(fields[2])
	run := Run{At: time.Unix(seconds, 0).UTC(), Trigger: Trigger(fields[1]), JobID: id, Skipped: slices.Contains(fields[3:], skippedMark)}
	return run, timeErr == nil && idErr == nil
}

// runRowID returns the id of a run row with the first runs that fit.
func runRowID(name, table string, runs []Run) string {
	id := runRows(name) + table
	for i, run := range recent(runs) {
		if i == 0 && len(id+" "+formatRun(run)) > maxName { // an older run must not appear to be the latest
			run.JobID = ""
		}
		longer := id + " " + formatRun(run)
		if len(longer) > maxName {
			break
		}
		id = longer
	}
	return id
}

// with returns the id of the row once it also has some newer runs, whose jobs are in the given table.
func (old runRow) with(name, table string, runs []Run) string {
	if old.table != table { // its ids would name other jobs
		old.runs = nil
	}
	return runRowID(name, table, slices.Concat(runs, old.runs))
}

// runs returns the runs that a publication of msgs at the given time has enqueued or skipped, newest first.
func (result publication) runs(msgs []settle.Message, trigger Trigger, now time.Time) (runs []Run) {
	for i, receipt := range slices.Backward(result.receipts) {
		if receipt.ID != "" || receipt.Duplicate {
			runs = append(runs, Run{At: now, Trigger: trigger, JobID: receipt.ID, Skipped: receipt.Duplicate && !msgs[i].Unique.Replace})
		}
	}
	return runs
}

// recordRuns adds runs to the entry's run row, and logs a failure. rows may be outdated. If it is nil,
// recordRuns reads the table.
func (r *runner) recordRuns(ctx context.Context, p *entryState, rows map[string]stamp, runs []Run) (written bool) {
	if len(runs) == 0 {
		return true
	}
	call, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, r.lockTimeout)
	defer end()
	err := r.writeRuns(call, p, rows, runs)
	r.recordCheck.Record(ctx, r.Logger, recordTask, err)
	return err == nil
}

func (r *runner) writeRuns(ctx context.Context, p *entryState, rows map[string]stamp, runs []Run) (err error) {
	if err := r.findTarget(ctx, p); p.target == "" {
		return err
	}
	table := tableDigest(p.target)
	var unchanged string    // the row that the previous try has failed to replace
	for range maxRuns + 1 { // by then, other runs have displaced these
		if rows == nil {
			if rows, err = r.allRowsOn(ctx, database.Primary(r.table.DB)); err != nil {
				return err
			}
		}
		old := readRunRow(rows, p.Name)
		if unchanged != "" && old.id == unchanged {
			return errors.New("the row is unchanged after the UPDATE: a trigger, rule or policy suppresses it; allow updates of this table")
		}
		n, err := r.replaceRow(ctx, old.id, old.with(p.Name, table, runs), runs[0].At)
		if err != nil || n > 0 {
			return err
		}
		if old.id == "" {
			return schema.KeptOut(r.Table)
		}
		unchanged = old.id
		rows = nil
	}
	return nil
}

// replaceRow gives a row another id and time, or inserts it if from is empty. It returns the number of rows
// that it has written.
func (r *runner) replaceRow(ctx context.Context, from, to string, at time.Time) (int64, error) {
	text, args := r.replacement(from, to, at)
	return r.table.Write(ctx, text, args)
}

// replacement returns the statement of replaceRow.
func (r *runner) replacement(from, to string, at time.Time) (string, schema.Args) {
	q := r.table.DB.Dialect.Quote
	statement := "UPDATE %s SET %s = :to, %s = :at WHERE %[2]s = :from"
	if from == "" {
		statement = "INSERT INTO %s (%s, %s) VALUES (:to, :at)"
	}
	return fmt.Sprintf(statement, r.table.Ref(), q("entry"), q("last_at")), schema.Args{"from": from, "to": to, "at": formatTime(at)}
}
