package sqltest

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settletest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Broker adapts a database to the conformance suite in settletest.
type Broker struct {
	// Home creates an empty database or schema, which is dropped when the test ends. Each call of
	// open connects to it as a separate process would.
	Home func(t testing.TB) (open func() *engine.Database)
	// Restricted is like Home, but open connects with an account that has only the documented
	// privileges. The standard lease table is used through that account. It is nil if the database
	// has no accounts.
	Restricted func(t testing.TB) (owner *engine.Database, open func() *engine.Database)
	// Text returns an expression that casts a JSON column to text. If nil, no cast is needed.
	Text func(column string) string
	// Sever ends the sessions that hold row locks or advisory locks on the table. It is nil if the
	// locks cannot be taken away.
	Sever func(ctx context.Context, db *engine.Database, table string) error
}

// Shape is one table configuration that the conformance suite runs on.
type Shape struct {
	Name  string
	Table sqlq.Table
	DDL   string // a custom table's columns, in parentheses; if empty, CreateTable is used
	Dead  string // Options.DeadLetter
	Gaps  map[settletest.Rule]string

	Extended bool // make test leaves it to make check
	Rare     bool // runs in make test-all only
}

const (
	noAttempt = "the table has no Attempt column"
	noDelay   = "the table has no RetryAfter column"
	noHeaders = "the table has no Headers column"
	keepsAll  = "any delay can be kept"
	inProcess = "the locks live in this process, where nothing can take one away"
)

// Values for Gaps: the rules that a restricted payload column cannot pass.
var (
	// TextOnly is for a payload column that accepts only text.
	TextOnly = map[settletest.Rule]string{settletest.RuleBodies: "the payload column takes text alone"}
	// JSONOnly is for a payload column that accepts only JSON, in a table without headers.
	JSONOnly = map[settletest.Rule]string{
		settletest.RuleBodies: "the payload column takes JSON alone", settletest.RuleHeaders: noHeaders, settletest.RuleDeadLetterHeaders: noHeaders,
	}
	// severGaps lists the rules to skip if locks cannot be taken away.
	severGaps = map[settletest.Rule]string{
		settletest.RuleSever: inProcess, settletest.RuleSeverContext: inProcess, settletest.RuleSeverAttempt: inProcess, settletest.RuleReopen: inProcess,
		settletest.RulePauseSever: inProcess,
	}
)

// gaps returns the rules to skip: those that need a column that the table lacks, and s.Gaps.
func (s *Shape) gaps() map[settletest.Rule]string {
	all := map[settletest.Rule]string{settletest.RuleDelayTooLong: keepsAll}
	leave := func(why string, rules ...settletest.Rule) {
		for _, r := range rules {
			all[r] = why
		}
	}
	if s.Table.Attempt == "" { // so there is no attempt limit and no dead-lettering
		leave(noAttempt, settletest.RuleAttempt, settletest.RuleFinal, settletest.RuleCap, settletest.RuleCapOne, settletest.RulePastCap, settletest.RuleCapNowhere,
			settletest.RuleSeverAttempt, settletest.RuleReleaseFree, settletest.RuleDeadLetter, settletest.RuleDeadLetterHeaders, settletest.RuleBodies, settletest.RuleDelayCap,
			settletest.RuleRefusedDeadLetter, settletest.RuleCause, settletest.RuleDeadList, settletest.RuleDeadFilter, settletest.RuleDeadRedrive, settletest.RuleDeadAgain,
			settletest.RuleDeadStopped, settletest.RuleDeadRefused, settletest.RuleDepth)
	}
	if s.Table.RetryAfter == "" {
		leave(noDelay, settletest.RuleDelay, settletest.RuleDelayCap, settletest.RuleDrainHolds)
		delete(all, settletest.RuleDelayTooLong)
	}
	if s.Table.Headers == "" {
		leave(noHeaders, settletest.RuleHeaders, settletest.RuleDeadLetterHeaders)
	}
	if s.Table.ExpiresAt == "" {
		leave("the table has no ExpiresAt column", settletest.RuleExpires)
	}
	_, locked := s.Table.Form.(sqlq.RowLock)
	if locked || s.Table.Attempt == "" && !Leased(s.Table) {
		leave("a claim writes nothing that could be refused", settletest.RuleRefusedReceive)
	}
	if !Leased(s.Table) && s.Table.Cause == "" && (!locked || s.Table.Attempt == "") {
		leave("a retry writes nothing that could be refused", settletest.RuleRefusedRetry)
	}
	maps.Copy(all, s.Gaps)
	return all
}

// Shapes returns the standard table in the form f, and its rare variants: with all columns and a
// dead-letter table, without optional columns, and with the job record.
func Shapes(name string, f sqlq.Form) []Shape {
	standard := sqlq.Standard("jobs", "main")
	full := standard
	full.Priority = "priority"
	full.ProcessedAt = "processed_at"
	alone := sqlq.Table{Name: "bare", ID: "id", Payload: "payload", LockedUntil: "locked_until"}
	all := []Shape{
		{Name: name, Table: In(standard, f), Dead: "main.dead"},
		{Name: name + ", all columns, dead table", Table: In(full, f), Dead: "table:jobs_dead", Rare: true},
		{Name: name + ", bare", Table: In(alone, f), Rare: true},
	}
	if preset := In(sqlq.Jobs("jobs", "main"), f); Leased(preset) {
		all = append(all, Shape{Name: name + ", job record", Table: preset, Dead: "main.dead", Rare: true})
	}
	return all
}

// Pairs returns rare shapes that cover the optional columns pairwise: any two columns occur in all
// four combinations of present and absent.
func Pairs(name string, f sqlq.Form) []Shape {
	// An x marks a present column. Each column is present in a different three of the last five
	// rows, so any two columns share a row and each has a row without the other.
	rows := []string{"        ", "xxxxxx  ", "xxx   xx", "x  xx xx", " x x xx ", "  x xx x"}
	var shapes []Shape
	for i, row := range rows {
		table := sqlq.Standard("jobs", "")
		dead := "table:jobs_dead"
		for n, column := range []*string{&table.Attempt, &table.RetryAfter, &table.Headers, &table.Key, &table.Cause, &table.Priority, &table.ProcessedAt, &table.Group} {
			there := row[n] == 'x'
			switch {
			case !there:
				*column = ""
			case column == &table.Priority:
				*column = "priority"
			case column == &table.ProcessedAt:
				*column = "processed_at"
			case column == &table.Group:
				*column = "queue"
				table.GroupValue = "main"
				dead = "main.dead"
			}
		}
		shapes = append(shapes, Shape{Name: fmt.Sprintf("%s, columns %d", name, i+1), Table: In(table, f), Dead: dead, Rare: true})
	}
	return shapes
}

// FIFO is the shape of a FIFO queue.
func FIFO() Shape {
	table := sqlq.Standard("jobs", "main")
	table.FIFO = true
	return Shape{Name: "lease, FIFO", Table: table, Dead: "main.dead", Rare: true}
}

// Contract runs the conformance suite on each shape. The rare shapes are numerous and mostly wait,
// so their forms run concurrently.
func (b *Broker) Contract(t *testing.T, shapes []Shape) {
	rare := make(map[reflect.Type][]Shape)
	for _, s := range shapes {
		if Leased(s.Table) {
			s.Table.Form = sqlq.Lease{} // leaseFor chooses the duration for each rule
		}
		if s.Rare {
			form := reflect.TypeOf(s.Table.Form)
			rare[form] = append(rare[form], s)
		} else {
			b.contract(t, s)
		}
	}
	var forms sync.WaitGroup
	for _, shapes := range rare {
		forms.Go(func() {
			for _, s := range shapes {
				b.contract(t, s)
			}
		})
	}
	forms.Wait()
}

func (b *Broker) contract(t *testing.T, s Shape) {
	t.Run(s.Name, func(t *testing.T) {
		if s.Rare {
			services.TestAll(t)
		}
		if s.Extended {
			services.Extended(t)
		}
		gaps := s.gaps()
		if b.Sever == nil && !Leased(s.Table) {
			maps.Copy(gaps, severGaps)
		}
		// Each rule may hold a dozen connections, and the rare shapes run alongside each other.
		concurrency := 6
		if s.Rare {
			concurrency = 2
		}
		settletest.Run(t, settletest.Fixture{
			Concurrency: concurrency,
			Ordered:     b.ordered(s),
			New:         func(t testing.TB, spec settletest.Spec) *settletest.Queue { return b.queue(t, s, spec) },
			Refused:     func(t testing.TB) (settle.Source, settle.Options) { return b.invalidMaxAttempts(t, &s) },
			Gaps:        gaps,

			CountsSnoozes: s.Table.Snoozes != "" && (s.DDL == "" || strings.Contains(s.DDL, s.Table.Snoozes)),
			CountsCrashes: Leased(s.Table) && s.Table.Attempt != "" && s.Table.Cause != "" && s.Table.RetryAfter != "",

			Delay:    200 * time.Millisecond,
			Lease:    time.Second,
			Parallel: s.Rare,
			Deadline: services.Patience(15 * time.Second),
		})
	})
}

// ordered returns the FIFO variant of a shape for the handover rule, or nil if it has none.
func (b *Broker) ordered(s Shape) map[string]func(testing.TB, settletest.Spec) *settletest.Queue {
	if !Leased(s.Table) || s.Rare && !s.Table.FIFO {
		return nil
	}
	s.Table.FIFO = true
	return map[string]func(testing.TB, settletest.Spec) *settletest.Queue{
		"fifo": func(t testing.TB, spec settletest.Spec) *settletest.Queue { return b.queue(t, s, spec) },
	}
}

// invalidMaxAttempts returns a table without an attempt column, and options with MaxAttempts. The
// combination must fail validation.
func (b *Broker) invalidMaxAttempts(t testing.TB, s *Shape) (settle.Source, settle.Options) {
	table := sqlq.Table{Name: "bare", ID: "id", Payload: "payload", LockedUntil: "locked_until"}
	return Create(t, b.Home(t)(), In(table, s.Table.Form)), settle.Options{MaxAttempts: 3, DeadLetter: "table:bare_dead"}
}

// severingRules are the rules that call Queue.Sever. They may wait for a renewal to find the lease lost.
var severingRules = []settletest.Rule{
	settletest.RuleSever, settletest.RuleSeverContext, settletest.RuleSeverAttempt, settletest.RuleReopen, settletest.RulePauseSever,
	settletest.RuleCrashes, settletest.RuleOutOfOrder, settletest.RuleRefusedRetry, settletest.RuleRefusedDeadLetter, settletest.RuleGoroutines,
}

// leaseFor returns the lease for a rule. It is short only if the rule waits for it, because a stall
// of the machine can outlast a short lease.
func leaseFor(rule settletest.Rule, spec settletest.Spec) sqlq.Lease {
	switch {
	case spec.Lease > 0:
		return sqlq.Lease{For: spec.Lease}
	case slices.Contains(severingRules, rule):
		return sqlq.Lease{For: 4 * time.Second}
	}
	return sqlq.Lease{}
}

// queue creates a queue of the shape for one test case.
func (b *Broker) queue(t testing.TB, s Shape, spec settletest.Spec) *settletest.Queue {
	if lock, ok := s.Table.Form.(sqlq.AdvisoryLock); ok { // on PostgreSQL all schemas share the lock names
		s.Table.Form = sqlq.AdvisoryLock{Key: rand.Text() + lock.Key}
	}
	if Leased(s.Table) {
		s.Table.Form = leaseFor(settletest.Rule(path.Base(t.Name())), spec)
	}
	var open func() *engine.Database
	var db, user *engine.Database // db sets up the case, and user runs it
	if b.Restricted != nil && Leased(s.Table) && !s.Rare {
		db, open = b.Restricted(t)
		user = open()
	} else {
		open = b.Home(t)
		db = open()
		user = db
	}
	q := engine.NewQueue(user, s.Table)
	s.create(t, db, s.Table.Name)
	injector := &faultInjector{t: t, db: db, table: s.Table, dead: s.Dead}
	if !Leased(s.Table) {
		injector.table.LockedUntil = "" // only a lease writes this column
	}
	made := &settletest.Queue{
		Source: q, Publish: q.Publish, Publisher: q, Remaining: q.Len,
		Refuse: injector.refuse, Revoke: injector.revoke,
		Second: engine.NewQueue(open(), s.Table), Nowhere: "a group\x00that no column has",
	}
	if spec.DeadLetter {
		made.DeadLetter = s.Dead
		made.DeadLetters = b.deadLetters(t, &s, db)
	}
	switch {
	case Leased(s.Table):
		made.Sever = func(ctx context.Context) error {
			defer q.Wake()
			return injector.exec(ctx, leaseExpiry(db, s.Table))
		}
	case b.Sever != nil:
		made.Sever = func(ctx context.Context) error {
			defer q.Wake()
			return b.Sever(ctx, db, s.Table.Name)
		}
	}
	if s.Table.Attempt != "" {
		made.PublishAttempt = func(ctx context.Context, attempt int, m settle.Message) error {
			defer q.Wake()
			return publishAttempt(ctx, user, q, attempt, m)
		}
	}
	return made
}

// leaseExpiry returns a statement that makes every lease of the table expire. A cleared lease would
// look like a release instead of a crash.
func leaseExpiry(db *engine.Database, table sqlq.Table) string {
	past := "'2000-01-01 00:00:00'"
	if db.Dialect.Name() == "sqlite" {
		past = "1" // in microseconds
	}
	quote := db.Dialect.Quote
	return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %[2]s IS NOT NULL", quote(table.Name), quote(table.LockedUntil), past)
}

func (s *Shape) create(t testing.TB, db *engine.Database, name string) {
	if s.DDL != "" {
		Exec(t, db, "CREATE TABLE "+db.Dialect.Quote(name)+" "+s.DDL)
		return
	}
	table := s.Table
	table.Name = name
	Create(t, db, table)
}

// publishAttempt publishes m and sets its attempt column in one transaction. It finds the new row
// by comparing the ids before and after.
func publishAttempt(ctx context.Context, db *engine.Database, q *engine.Queue, attempt int, m settle.Message) error {
	conn, err := db.DB.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	tx, err := conn.Begin(ctx)
	if err != nil {
		return err
	}
	table := q.Table()
	quote := db.Dialect.Quote
	ids := func() (map[string]any, error) {
		rows, err := tx.Query(ctx, fmt.Sprintf("SELECT %s FROM %s", quote(table.ID), quote(table.Name)))
		if err != nil {
			return nil, err
		}
		all := make(map[string]any)
		for rows.Next() {
			var id any
			err = errors.Join(err, rows.Scan(&id))
			all[fmt.Sprint(id)] = id
		}
		return all, errors.Join(err, rows.Err(), rows.Close())
	}
	before, err := ids()
	if err == nil {
		err = q.PublishIn(ctx, tx, m)
	}
	after, read := ids()
	err = errors.Join(err, read)
	update := fmt.Sprintf("UPDATE %s SET %s = %d WHERE %s = %s", quote(table.Name), quote(table.Attempt), attempt, quote(table.ID), db.Dialect.Placeholder(1))
	for text, id := range after {
		if _, old := before[text]; !old && err == nil {
			_, err = tx.Exec(ctx, update, id)
		}
	}
	if err != nil {
		return errors.Join(err, tx.Rollback(ctx))
	}
	return tx.Commit(ctx, nil, nil)
}

// deadLetters returns a function that reads the dead letters of a test case. If they go to a
// separate table, it creates that table.
func (b *Broker) deadLetters(t testing.TB, s *Shape, db *engine.Database) func(context.Context) ([]settletest.DeadLetter, error) {
	table := s.Table
	quote := db.Dialect.Quote
	name, other := strings.CutPrefix(s.Dead, "table:")
	from := table.Name
	group := s.Dead
	if other || table.Group == "" {
		from = name
		group = table.GroupValue
		s.create(t, db, from)
	}
	headers := "NULL"
	cause := "NULL"
	if table.Headers != "" {
		headers = quote(table.Headers)
		if b.Text != nil {
			headers = b.Text(headers)
		}
	}
	if table.Cause != "" {
		cause = quote(table.Cause)
	}
	query := fmt.Sprintf("SELECT %s, %s, %s - 1, %s FROM %s", quote(table.Payload), headers, quote(table.Attempt), cause, quote(from))
	var args []any
	if table.Group != "" {
		query += " WHERE " + quote(table.Group) + " = " + db.Dialect.Placeholder(1)
		args = append(args, group)
	}
	return func(ctx context.Context) ([]settletest.DeadLetter, error) {
		rows, err := db.DB.Query(ctx, query, args...)
		if err != nil {
			return nil, err
		}
		var all []settletest.DeadLetter
		for rows.Next() {
			d, bad := deadLetter(rows)
			all = append(all, d)
			err = errors.Join(err, bad)
		}
		return all, errors.Join(err, rows.Err(), rows.Close())
	}
}

func deadLetter(rows engine.Rows) (d settletest.DeadLetter, err error) {
	var headers, cause *string
	if err := rows.Scan(&d.Body, &headers, &d.Attempt, &cause); err != nil {
		return d, err
	}
	if cause != nil {
		d.Cause = *cause
	}
	if headers != nil {
		err = json.Unmarshal([]byte(*headers), &d.Headers)
	}
	return d, err
}
