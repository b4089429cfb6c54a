package main

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file generates the tables of the model test, and records what each row really is.

// modelTable is one shape of a queue table.
type modelTable struct {
	sqlq.Table
	flags []string // describe it to the command
	moves bool     // its consumers move finished rows to the group sent
}

func modelTables() []modelTable {
	body := sqlq.Jobs("with_body", "any")
	body.Payload = "body"
	state := sqlq.Standard("with_state", "any")
	state.Group = "state"
	fifo := sqlq.Standard("with_order", "any")
	fifo.FIFO = true
	return []modelTable{
		{Table: fifo},
		{Table: sqlq.Jobs("with_record", "any")},
		{Table: sqlq.Jobs("with_event", "any"), moves: true},
		{Table: sqlq.Standard("without_record", "any")},
		{Table: sqlq.Standard("with_archive", "any"), moves: true},
		{Table: body, flags: []string{"-column", "Payload=body"}},
		{Table: state, flags: []string{"-column", "Group=state"}, moves: true},
	}
}

// The names of generated queues. The first ones look like dead-letter groups.
var (
	deadLikeNames = []string{"purge_dead", "prune-dead", "sweep.DLQ", "reap.dead", "orders_dead"}
	queueNames    = append([]string{"orders", "Orders", "sms", "orders/refund", "50%_off", "a b", "undead"}, deadLikeNames...)
)

// scheduleNames are the names of both kinds of schedules.
var scheduleNames = []string{"report/1", "report/10", "Report/1", `<"Müller's" 50%_\>`}

// causeFormats are the causes of generated jobs. Each is one row of a list by cause, whatever its number.
var causeFormats = []string{
	`Post "https://pay.example/orders/%d/capture": status 410`,
	`Post "https://pay.example/orders/%d/capture": status 503`,
	`Post "https://pay.example/orders/%d/capture": status 503, giving up`,
	`post "https://pay.example/orders/%d/capture": status 503`,
	"1%d", // five digits alone would be an error code
	"mail to ann%d@example.com bounced",
	"two\r\nlines & 100%% of <%d>",
	crashNote,
}

// crashNote is what a claim leaves in the Cause column of a job that a crash has interrupted.
const crashNote = "interrupted by crashes: 1"

// causeText returns one of the causes that have an index in causeFormats.
func causeText(index, number int) string {
	if causeFormats[index] == crashNote {
		return crashNote
	}
	return fmt.Sprintf(causeFormats[index], number)
}

// modelGroup is a value of the Group column.
type modelGroup struct {
	name     string
	isQueue  bool
	dead     *modelGroup   // of a queue
	owners   []*modelGroup // of a dead-letter group
	consumed bool
	known    bool // the control table has its consumer
	local    bool // the service that shows the UI consumes it
	rows     []*modelRow
}

// The kinds of rows that are not a sqlq.JobState.
const (
	dueRetry sqlq.JobState = "due retry"
	moved    sqlq.JobState = "moved"
)

// modelRow is a row and the truth about it.
type modelRow struct {
	id     string
	group  *modelGroup
	state  sqlq.JobState
	marked bool // it has the final state dead
	cause  int  // an index of causeFormats, or -1
	order  int
	settle.Message
}

// world is the table of one seed.
type world struct {
	*site
	*rand.Rand
	table      modelTable
	hasControl bool
	groups     []*modelGroup
	rows       map[string]*modelRow
	content    map[string]string // of each row, by id
}

func choose[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

func (w *world) oneIn(n int) bool { return w.IntN(n) == 0 }

func (s *site) createModelTables() {
	for _, table := range modelTables() {
		require.NoError(s.t, engine.NewQueue(s.db.Database(), table.Table).CreateTable(s.t.Context()))
		s.exec("CREATE TABLE %s_saved AS SELECT * FROM %[1]s", table.Name)
	}
}

func newWorld(s *site, seed int) *world {
	w := &world{site: s, Rand: rand.New(rand.NewPCG(uint64(seed), 0)), rows: make(map[string]*modelRow)}
	w.table = choose(w.Rand, modelTables()...)
	w.hasControl = !w.oneIn(3)
	w.chooseGroups()
	s.exec("DELETE FROM %s", w.table.Name)
	s.exec("DELETE FROM settle_control")
	w.registerConsumers()
	w.insertRows()
	s.exec("DELETE FROM %s_saved", w.table.Name)
	s.exec("INSERT INTO %s_saved SELECT * FROM %[1]s", w.table.Name)
	w.content = w.read()
	return w
}

func (w *world) group(name string) *modelGroup {
	if i := slices.IndexFunc(w.groups, func(g *modelGroup) bool { return g.name == name }); i >= 0 {
		return w.groups[i]
	}
	g := &modelGroup{name: name}
	w.groups = append(w.groups, g)
	return g
}

func (w *world) chooseGroups() {
	for _, i := range w.Perm(len(queueNames))[:2+w.IntN(3)] {
		q := w.group(queueNames[i])
		q.isQueue = true
		q.consumed = true
		q.dead = w.group(choose(w.Rand, q.name+".dead", q.name+".dead", q.name+"-dlq", q.name+".failed", "review", "review", w.groups[0].name+".dead"))
		q.dead.owners = append(q.dead.owners, q)
		q.dead.consumed = w.oneIn(3)
	}
	for _, g := range w.groups {
		g.known = g.consumed && w.hasControl && !w.oneIn(4)
		g.local = g.consumed && w.oneIn(2)
		w.chooseRows(g)
	}
	if w.table.moves {
		w.addRows(w.group("sent"), 2, moved)
	}
	if w.oneIn(40) { // more than a confirmation names by id
		g := choose(w.Rand, w.groups...)
		if len(g.rows) > 0 {
			w.addRows(g, 1010, choose(w.Rand, g.rows...).state)
		}
	}
}

func (w *world) chooseRows(g *modelGroup) {
	handled := []sqlq.JobState{sqlq.JobRetrying, sqlq.JobRunning, dueRetry}
	if w.table.ProcessedAt != "" {
		handled = append(handled, sqlq.JobCompleted)
	}
	if g.isQueue {
		w.addRows(g, w.IntN(7), append(handled, sqlq.JobReady, sqlq.JobScheduled, sqlq.JobRetrying)...)
		return
	}
	w.addRows(g, w.IntN(5), sqlq.JobDead)
	if g.consumed {
		w.addRows(g, w.IntN(3), handled...)
	}
}

func (w *world) addRows(g *modelGroup, n int, states ...sqlq.JobState) {
	for range n {
		r := &modelRow{group: g, state: choose(w.Rand, states...), cause: -1, order: choose(w.Rand, 10444, 104440, 444)}
		r.Message = settle.Message{To: g.name, Type: choose(w.Rand, "mail", "mail2"), Key: choose(w.Rand, "ann", "Ann", "ann ", "an%")}
		r.Body = fmt.Appendf(nil, choose(w.Rand, `{"Order":%d}`, `{"Cart":{"Order":1},"Order":"%d"}`), r.order)
		r.Headers = settle.Headers{choose(w.Rand, headers.Entry, headers.StoredSchedule, "other"): choose(w.Rand, scheduleNames...)}
		switch r.state {
		case sqlq.JobDead:
			r.marked = w.table.FinalState != "" && !w.oneIn(4) // older releases set no final state
			r.cause = w.IntN(len(causeFormats))
		case sqlq.JobRetrying, dueRetry:
			r.cause = w.IntN(len(causeFormats)+1) - 1 // a crash may leave none
		}
		if r.state == sqlq.JobScheduled || r.state == sqlq.JobRetrying || r.state == sqlq.JobRunning {
			r.Delay = 24 * time.Hour
		}
		g.rows = append(g.rows, r)
	}
}

// service returns a runtime that consumes some of the groups.
func (w *world) service(consumes func(*modelGroup) bool) *settle.Runtime {
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), Control: w.control()}
	for _, g := range w.groups {
		if !consumes(g) {
			continue
		}
		table := w.table.Table
		table.GroupValue = g.name
		if w.table.moves && table.FinalState != "" { // the job record allows no custom ack
			table.Events = map[string][]string{"sent": {fmt.Sprintf("UPDATE %s SET queue = 'sent', locked_until = NULL WHERE id = :id", table.Name)}}
		} else if w.table.moves {
			table.Statements.Ack = []string{fmt.Sprintf(
				"UPDATE %s SET %s = 'sent', locked_until = NULL WHERE id = :id AND attempt = :attempt AND locked_until = :token", table.Name, table.Group)}
		}
		o := settle.Options{Workers: 1}
		if g.isQueue {
			o.MaxAttempts = 3
			o.DeadLetter = g.dead.name
		}
		rt.Handle(engine.NewQueue(w.db.Database(), table), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, o)
	}
	return rt
}

func (w *world) control() *control.Control {
	return control.New(w.db, control.Options{Table: w.controlTable()})
}

func (w *world) controlTable() string {
	if w.hasControl {
		return control.DefaultTable
	}
	return "missing"
}

// registerConsumers runs the known consumers once, while the table is empty.
func (w *world) registerConsumers() {
	rt := w.service(func(g *modelGroup) bool { return g.known })
	if len(rt.Subscriptions()) == 0 {
		return
	}
	done := make(chan error, 1)
	go func() { done <- rt.Run(w.t.Context()) }()
	require.Eventually(w.t, func() bool { return rt.Ready() == nil || len(done) > 0 }, services.Patience(time.Minute), time.Millisecond)
	require.NoError(w.t, rt.Shutdown(w.t.Context()))
	require.NoError(w.t, <-done)
}

// ui returns the web UI of the service with the local consumers, or one that knows as much as the command.
func (w *world) ui(inService bool) http.Handler {
	table := w.table.Table
	table.GroupValue = table.Name
	o := settleui.Options{Tables: []sqlq.Browser{engine.NewQueue(w.db.Database(), table)}, Logger: slog.New(slog.DiscardHandler)}
	if inService {
		return settleui.New(w.service(func(g *modelGroup) bool { return g.local }), o)
	}
	o.Control = w.control()
	return settleui.NewStandalone(o)
}

func (w *world) insertRows() {
	var rows []*modelRow
	for _, g := range w.groups {
		rows = append(rows, g.rows...)
	}
	w.Shuffle(len(rows), func(i, j int) { rows[i], rows[j] = rows[j], rows[i] })
	var messages []settle.Message
	for _, r := range rows {
		messages = append(messages, r.Message)
	}
	receipts, err := engine.NewQueue(w.db.Database(), w.table.Table).Enqueue(w.t.Context(), messages...)
	require.NoError(w.t, err)
	changes := make(map[string][]string)
	for i, r := range rows {
		r.id = receipts[i].ID
		w.rows[r.id] = r
		changes[w.assignments(r)] = append(changes[w.assignments(r)], r.id)
	}
	for set, ids := range changes {
		w.exec("UPDATE %s SET %s WHERE id IN (%s)", w.table.Name, set, strings.Join(ids, ", "))
	}
}

// assignments returns the SQL that turns a newly published row into r.
func (w *world) assignments(r *modelRow) string {
	set := "attempt = 2"
	switch r.state {
	case sqlq.JobReady, sqlq.JobScheduled:
		set = "attempt = 1"
	case sqlq.JobRunning:
		set += ", locked_until = retry_after, retry_after = created_at"
	case sqlq.JobCompleted:
		set += ", processed_at = created_at"
	}
	var cause string
	if r.cause >= 0 {
		cause = causeText(r.cause, 48100+r.order)
	}
	switch {
	case r.state == dueRetry && cause == crashNote: // its lease has expired
		set += ", locked_until = created_at"
	case r.hasFailed() && w.table.FIFO: // it waits in place
		set += ", locked_until = retry_after, retry_after = created_at"
		cause = "[waiting for attempt 2] " + cause
	}
	if cause != "" {
		set += ", cause = '" + cause + "'"
	}
	if r.marked {
		set += ", final_state = 'dead'"
	}
	return set
}

// read returns the content of each row, by id.
func (w *world) read() map[string]string {
	content := make(map[string]string)
	for row, values := range w.snapshotOf(w.table.Name) {
		content[strings.Fields(row)[1]] = values
	}
	return content
}

// undo restores the table. It returns the sorted ids of the rows that had changed, and the number of new rows.
func (w *world) undo() (changed []string, added int) {
	now := w.read()
	for id, content := range w.content {
		if now[id] != content {
			changed = append(changed, id)
		}
		delete(now, id)
	}
	if len(changed)+len(now) > 0 {
		w.exec("DELETE FROM %s", w.table.Name)
		w.exec("INSERT INTO %s SELECT * FROM %[1]s_saved", w.table.Name)
	}
	slices.Sort(changed)
	return changed, len(now)
}

// String describes the world for a failure.
func (w *world) String() string {
	text := fmt.Sprintf("table %s, control table %v\n", w.table.Name, w.hasControl)
	for _, g := range w.groups {
		text += fmt.Sprintf("  %q: queue %v, consumed %v, known %v, local %v", g.name, g.isQueue, g.consumed, g.known, g.local)
		if g.isQueue {
			text += fmt.Sprintf(", dead letters in %q", g.dead.name)
		}
		for _, r := range g.rows[:min(len(g.rows), 10)] {
			text += fmt.Sprintf("\n    %s %s, marked %v, cause %d, %s %q %s", r.id, r.state, r.marked, r.cause, r.Type, r.Key, r.Body)
		}
		text += "\n"
	}
	return text
}
