package main

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// seedTenants gives t-a, t-b and other two scheduled jobs and two dead letters each. t-c has only two
// dead letters, in the dead-letter table, and t-d only two in its group.
func (s *site) seedTenants() {
	for _, queue := range []string{"t-a", "t-b", "other"} {
		s.enqueue(s.orders, 2, settle.Message{To: queue, Type: "email", Body: []byte(queue), Delay: time.Hour})
	}
	for _, dlq := range []string{"t-a.dead", "t-b-dlq", "t-d.dead", "other.dead"} {
		s.enqueue(s.orders, 2, settle.Message{To: dlq, Type: "email", Body: []byte(dlq)})
	}
	s.enqueue(s.deadTable(), 2, settle.Message{To: "t-c", Type: "email", Body: []byte("t-c")})
	s.exec("UPDATE jobs SET attempt = 1, cause = 'timeout', final_state = 'dead' WHERE queue LIKE '%%dead' OR queue LIKE '%%dlq'")
	s.exec("UPDATE jobs_dead SET attempt = 1, cause = 'timeout'")
}

func (s *site) run(command string) callResult {
	return call(s.t, "", append([]string{"-url", s.url}, strings.Fields(command)...)...)
}

// origins returns the queue of each job or dead letter that a command lists.
func (s *site) origins(command string) (all []string) {
	s.t.Helper()
	a := s.run(command + " -json")
	require.Zero(s.t, a.code, a.errs)
	for _, l := range decodeAll[letter](s.t, a.out) {
		all = append(all, l.From)
	}
	return all
}

// answer runs a command on a terminal, and calls before while its question is open.
func (s *site) answer(command, reply string, before func()) (screen string, code int) {
	var out bytes.Buffer
	terminal := &shell{in: &terminalInput{before, strings.NewReader(reply)}, out: &out, errs: &out, interactive: true}
	code = terminal.run(s.t.Context(), append([]string{"settle", "-url", s.url}, strings.Fields(command)...))
	return out.String(), code
}

func TestQueueFlag_CoversJobs(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		s.seedTenants()
		for _, selection := range []string{"-queue t-*", "-queue jobs/t-*", "-queue t-b -queue t-a -queue *-a"} {
			assert.Equal(t, []string{"t-a", "t-a", "t-b", "t-b"}, s.origins("jobs list -state scheduled "+selection), selection)
		}
		assert.Empty(t, s.origins("jobs list -queue j*"), "the table's name is not part of a plain name")
		assert.NotContains(t, s.run("jobs causes -state dead -queue t-*").out, "other")

		before := s.snapshot()
		dry := s.run("jobs cancel -all -dry-run -queue t-*")
		assert.Equal(t, "dry run: 4 jobs would be cancelled\n", dry.out)
		assert.Equal(t, "queue \"t-a\": 2 jobs\nqueue \"t-b\": 2 jobs\n", dry.errs)
		assert.Contains(t, s.run("jobs cancel -all -queue t-*").errs, "needs confirmation")
		_, code := s.answer("jobs cancel -all -queue t-*", "n\n", nil)
		assert.Equal(t, exitFailed, code)
		assert.Empty(t, s.changedSince(before))

		assert.Equal(t, "4 jobs set to priority 3\n", s.run("jobs priority -to 3 -yes -type email -queue t-*").out)
		screen, code := s.answer("jobs cancel -all -queue t-*", "y\n", func() {
			s.enqueue(s.orders, 1, settle.Message{To: "t-b", Delay: time.Hour})
		})
		assert.Zero(t, code, screen)
		assert.Contains(t, screen, "2 queues: permanently cancel 4 jobs? [y/N] 4 jobs cancelled")
		assert.Equal(t, []string{"other", "other", "t-b"}, s.origins("jobs list -state scheduled"))
		assert.JSONEq(t, `{"done":3,"skipped":0,"refused":0,"refusals":[]}`, s.run("jobs run -json -yes -all -queue *").out)
		assert.Len(t, s.origins("jobs list -state dead"), 10, "dead letters are not jobs to change")
	})
}

func TestQueueFlag_CoversDeadLetters(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		s.seedTenants()
		tenants := []string{"t-a", "t-a", "t-b", "t-b", "t-c", "t-c", "t-d", "t-d"}
		assert.Equal(t, tenants, s.origins("dead list -each -limit 0 -queue t-*"))
		assert.Equal(t, tenants, s.origins("dead list -text TIMEOUT -queue t-*.dead"))
		assert.Equal(t, slices.Compact(slices.Clone(tenants)), s.origins("dead list -queue t-*"))
		assert.Regexp(t, `^FROM +ID.*\nt-a `, s.run("dead list -each -queue t-*").out)
		for _, flags := range []string{"-limit 2", "-limit 3", "-limit 3 -newest", "-limit 3 -type email", "-type email -timeout 1ns"} {
			var paged []string
			after := ""
			for range 2 * len(tenants) {
				a := s.run(fmt.Sprintf("dead list -each -json -queue t-* %s -after=%s", flags, after))
				for _, l := range decodeAll[letter](t, a.out) {
					paged = append(paged, l.From)
				}
				if _, after, _ = strings.Cut(strings.TrimSpace(a.errs), "-after "); after == "" {
					break
				}
			}
			assert.Equal(t, tenants, paged, flags)
		}

		before := s.snapshot()
		assert.Equal(t, "dry run: 8 dead letters would be deleted\n", s.run("dead delete -all -dry-run -queue t-*").out)
		assert.Contains(t, s.run("dead delete -all -queue t-*").errs, "needs confirmation")
		assert.Empty(t, s.changedSince(before))

		screen, code := s.answer("dead delete -all -queue t-a -queue t-d", "y\n", func() {
			s.exec("UPDATE jobs SET attempt = 2, final_state = 'dead' WHERE id = %s", s.enqueue(s.orders, 1, settle.Message{To: "t-d.dead"})[0])
		})
		assert.Zero(t, code, screen)
		assert.Equal(t, "queue \"t-a\": 2 dead letters\nqueue \"t-d\": 2 dead letters\nlast error: timeout\n2 queues: permanently delete 4 dead letters? [y/N] 4 dead letters deleted\n", screen)

		_, suggested, _ := strings.Cut(s.run("dead list -queue t-*").errs, "in all these queues:   settle -url URL")
		assert.Equal(t, "4 dead letters redriven\n", mustCall(t, append([]string{"-url", s.url}, shellWords(t, suggested)...)...))
		assert.Equal(t, []string{"t-b", "t-b", "t-c", "t-c"}, s.origins("jobs list -state ready"))
		assert.Equal(t, []string{"other", "other", "t-d"}, s.origins("dead list -each -queue *"))
	})
}

func TestQueueFlag_RejectsUnclearSelections(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.seedTenants()
	before := s.snapshot()
	for command, want := range map[string]string{
		"jobs cancel -yes -queue *":                         "select jobs either",
		"jobs cancel -yes -all -queue=":                     "-queue is empty",
		"jobs cancel -yes -queue t-a 1":                     "quote a * for the shell",
		"jobs cancel -yes -all -queue t-a -queue othre":     "closest: other",
		"jobs cancel -yes -all -queue t-a.dead":             "is the dead-letter queue of",
		"jobs cancel -yes -all t-a t-b":                     "use -queue",
		"jobs list t-a t-b":                                 "-queue PATTERN",
		"jobs delete -yes -key k -queue * -dead x":          "-dead applies to one queue; name that queue",
		"jobs list -queue * -dead x":                        "-dead applies to one queue",
		"dead delete -yes -queue *":                         "select dead letters either",
		"dead delete -yes -all -queue * -allow-live":        "-allow-live applies to one queue",
		"dead redrive -all -queue * -from t-a":              "-from applies to one queue",
		"dead redrive -all -queue * -to nowhere":            "unknown queue",
		"dead list -each -queue * -after 7":                 "invalid -after",
		"pause -queue t-* other":                            "unexpected argument",
		"pause -queue x-*":                                  "matches no queue",
		"pause t-a typo":                                    "probably a typo",
		"pause -queue postgres://app:secret@localhost/shop": "a connection string",
	} {
		a := s.run(command)
		assert.Equal(t, exitUsage, a.code, command)
		assert.Contains(t, a.errs, want, command)
	}
	assert.Contains(t, call(t, "", "dead", "list", "-queue", "*", "-url", "amqp://127.0.0.1:1/").errs, "needs a queue table")
	none := s.run("jobs cancel -all -queue x-*")
	assert.Equal(t, "0 jobs cancelled\n", none.out)
	assert.Contains(t, none.errs, "matches no queue")
	assert.Empty(t, s.changedSince(before))
}

func TestQueueFlag_PausesAndResumes(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		require.Zero(t, s.run("-table-prefix shop_ migrate").code)
		ctl := control.New(s.db, control.Options{Table: "shop_settle_control"})
		sources := []settle.Source{new(settlemem.Broker).Queue("payments")}
		for _, name := range []string{"t-a", "t-b", "other"} {
			table := sqlq.Jobs("shop_jobs", name)
			sources = append(sources, controlledSource{new(settlemem.Broker).Queue(name), engine.NewQueue(s.db.Database(), table).Place()})
		}
		registerSources(t, ctl, sources...)
		paused := func() (names []string) {
			all, err := ctl.Queues(t.Context())
			require.NoError(t, err)
			for _, q := range all {
				if q.Paused {
					names = append(names, q.Name)
				}
			}
			return names
		}
		run := func(command string) string { return s.run("-table-prefix shop_ " + command).out }

		assert.Len(t, decodeAll[map[string]any](t, run("pause -json -dry-run -queue *")), 3, "the queues of the table")
		run("pause -queue shop*")
		assert.Empty(t, paused(), "the table's name is not part of a plain name")
		assert.Equal(t, "shop_jobs/t-a: paused until resumed\nshop_jobs/t-b: paused until resumed\n", run("pause -queue t-* -queue t-a"))
		run("pause -for 1h other payments")
		assert.Len(t, paused(), 4)
		run("resume -queue shop_jobs/t-* -queue pay*")
		assert.Equal(t, []string{"shop_jobs/other"}, paused())
	})
}

// controlledSource is a source with the control name of another.
type controlledSource struct {
	settle.Source
	place settle.Place
}

func (s controlledSource) Place() settle.Place { return s.place }
