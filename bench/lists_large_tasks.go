package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
	"github.com/settlemq/settle/sqlq"
)

// This file times an operator's work on a large table, and checks the results.

// The names of the stored series.
const (
	taskTime  = "ms"
	taskWrong = "wrong results"
)

var largeListsHeader = []string{"Database", "Task", "Time"}

// operatorTask is one request or command.
type operatorTask struct {
	name  string
	cold  bool // the cached counts are discarded before each reading
	run   func(context.Context) (output string, err error)
	check func(output string) error
}

// measure times each task. A check can miss jobs that are just starting, so the part fails only if most
// readings of a task are wrong. The others are reported.
func (s *largeService) measure(ctx context.Context, w *sheet) error {
	tasks, err := s.tasks(ctx)
	if err != nil {
		return err
	}
	var failures []error
	rows := [][]string{{"task", taskTime, taskWrong}}
	for _, task := range tasks {
		times, wrong, err := s.repeat(ctx, task)
		if err != nil {
			return fmt.Errorf("%s: %w", task.name, err)
		}
		if len(wrong) > listReadings/2 {
			failures = append(failures, fmt.Errorf("%s: %w", task.name, wrong[0]))
		}
		w.keep(task.name, taskTime, times...)
		w.keep(task.name, taskWrong, float64(len(wrong)))
		rows = append(rows, []string{task.name, spreadText(times, 0), fmt.Sprintf("%d of %d", len(wrong), listReadings)})
	}
	table(w, rows)
	return errors.Join(failures...)
}

// repeat returns the milliseconds of each reading, and the reason for each wrong result.
func (s *largeService) repeat(ctx context.Context, task operatorTask) (times []float64, wrong []error, err error) {
	for range listReadings {
		if _, err := s.awaitCounts(ctx); err != nil { // those of the previous reading may still run
			return nil, nil, err
		}
		if task.cold {
			if _, err := s.backlog.ChangeJobs(ctx, nil, sqlq.JobChange{Action: sqlq.JobCancel}); err != nil {
				return nil, nil, err
			}
		}
		start := time.Now()
		output, err := task.run(ctx)
		times = append(times, time.Since(start).Seconds()*1000)
		if err == nil {
			err = task.check(output)
		}
		if err != nil {
			wrong = append(wrong, err)
		}
	}
	return times, wrong, ctx.Err()
}

func (s *largeService) tasks(ctx context.Context) ([]operatorTask, error) {
	oldKey, oldID, err := s.middleJob(ctx, sqlq.JobCompleted, largeCompleted)
	if err != nil {
		return nil, err
	}
	waitingKey, waitingID, err := s.middleJob(ctx, sqlq.JobReady, largeBacklog)
	if err != nil {
		return nil, err
	}
	var all []operatorTask
	rows := map[sqlq.JobState]int{sqlq.JobRetrying: 0, sqlq.JobRunning: presetWorkers}
	for _, state := range sqlq.JobStates() {
		want, isRare := rows[state]
		if !isRare {
			want = listPage
		}
		all = append(all, operatorTask{"All jobs, " + string(state), true, s.page("source", "table bench_jobs", "state", string(state)), listsJobs(want)})
	}
	queue := queueName(0)
	return append(all, []operatorTask{
		{"First page, first time", true, s.page(), listsQueues},
		{"First page, until it has every count", true, s.awaitCounts, s.showsBacklog(pageBacklog)},
		{"First page, refreshed", false, s.page(), s.showsBacklog(pageBacklog)},
		{"A queue's ready jobs, first time", true, s.page("source", s.backlog.Name(), "state", "ready"), listsJobs(listPage)},
		{"Search for the key of a three-day-old job", false, s.page("view", "search", "key", oldKey), linksJob(oldID)},
		{"Search for a key in the middle of the backlog", false, s.page("view", "search", "key", waitingKey), linksJob(waitingID)},
		{"Search for a row id", false, s.page("view", "search", "id", oldID), linksJob(oldID)},
		{"`settle status`", false, s.run("status"), s.showsBacklog(regexp.MustCompile(`(?m)^bench_jobs/` + queue + ` +\d+ +\d+/\d+ +~?(\d+) `))},
		{"`settle depth`", false, s.run("depth", queue), s.showsBacklog(regexp.MustCompile(`(?m)^` + queue + ` +~?(\d+) `))},
		{"`settle jobs list -state running`", false, s.run("-json", "jobs", "list", "-state", "running", queue), printsRunningJobs},
	}...), nil
}

// middleJob returns the key and the row id of the job in the middle of the n that were loaded in a state.
func (s *largeService) middleJob(ctx context.Context, state sqlq.JobState, n int) (key, id string, err error) {
	key = fmt.Sprintf("%s-%d", state, n/s.scale/2)
	err = s.sql.QueryRowContext(ctx, "SELECT id FROM bench_jobs WHERE msg_key = '"+key+"'").Scan(&id)
	return key, id, err
}

// page returns a function that requests a page, given pairs of parameters and values.
func (s *largeService) page(pairs ...string) func(context.Context) (string, error) {
	query := make(url.Values)
	for i := 0; i < len(pairs); i += 2 {
		query.Set(pairs[i], pairs[i+1])
	}
	return func(ctx context.Context) (string, error) {
		w := httptest.NewRecorder()
		r := httptest.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/?"+query.Encode(), nil)
		s.app.UI().ServeHTTP(w, r)
		if w.Code != http.StatusOK {
			return "", fmt.Errorf("the response has status %d", w.Code)
		}
		return w.Body.String(), nil
	}
}

// awaitCounts requests the first page until it has every count.
func (s *largeService) awaitCounts(ctx context.Context) (string, error) {
	for {
		page, err := s.page()(ctx)
		if err != nil || !strings.Contains(page, "still counting") {
			return page, err
		}
	}
}

// run returns a function that runs the settle command.
func (s *largeService) run(args ...string) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		var errs strings.Builder
		cmd := exec.CommandContext(ctx, s.command, append([]string{"-table-prefix", "bench_"}, args...)...)
		cmd.Env = append(os.Environ(), "SETTLE_URL="+os.Getenv(s.variable))
		cmd.Stderr = &errs
		out, err := cmd.Output()
		if err != nil {
			return "", fmt.Errorf("%w: %s", err, errs.String())
		}
		return string(out), nil
	}
}

func listsJobs(want int) func(string) error {
	return func(page string) error {
		if n := strings.Count(page, `<td class="id">`); n != want {
			return fmt.Errorf("the page has %d jobs, want %d", n, want)
		}
		return nil
	}
}

func linksJob(id string) func(string) error {
	return func(page string) error {
		if !strings.Contains(page, "?job="+id+"&") {
			return fmt.Errorf("job %s was not found", id)
		}
		return nil
	}
}

func listsQueues(page string) error {
	if n := strings.Count(page, `<span id="queue-`); n != largeQueues {
		return fmt.Errorf("the page has %d queues, want %d", n, largeQueues)
	}
	if strings.Contains(page, "Counts unavailable") || strings.Contains(page, "could not be checked") {
		return errors.New("the page reports a failed count")
	}
	return nil
}

// pageBacklog matches the first count of ready jobs on the first page.
var pageBacklog = regexp.MustCompile(`data-label="Ready"><a [^>]*>~?([\d,]+)<`)

// showsBacklog checks the number that a pattern captures. It may be a cached one.
func (s *largeService) showsBacklog(pattern *regexp.Regexp) func(string) error {
	return func(output string) error {
		found := pattern.FindStringSubmatch(output)
		if found == nil {
			return fmt.Errorf("the output has no backlog that matches %s", pattern)
		}
		n, err := strconv.Atoi(strings.ReplaceAll(found[1], ",", ""))
		most := largeBacklog / s.scale
		least := most - int(s.started.Load()) - 2*presetWorkers
		if err != nil || n < least || n > most {
			return fmt.Errorf("the backlog is shown as %s, want %d to %d", found[1], least, most)
		}
		return nil
	}
}

func printsRunningJobs(output string) error {
	n := 0
	for line := range strings.Lines(output) {
		if json.Valid([]byte(line)) {
			n++
		}
	}
	if n != presetWorkers {
		return fmt.Errorf("%d jobs are listed as running, want %d", n, presetWorkers)
	}
	return nil
}

// largeListsRows returns a database's rows of the table of tasks.
func largeListsRows(series []figures.Series) (rows [][]string) {
	for _, s := range series {
		switch value := median(s.Values); {
		case s.Figure == taskTime:
			rows = append(rows, []string{s.Measurement, s.Row, thousands(value)})
		case value > 0: // it follows the time of its task
			rows[len(rows)-1][2] += fmt.Sprintf(" (%.0f of %d results wrong)", value, listReadings)
		}
	}
	return rows
}
