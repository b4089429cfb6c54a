package mysql

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"strconv"
	"strings"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file sends statements and reads their results.

// maxText limits the size of a multi-statement text, unless a single statement is longer. The default
// max_allowed_packet is 16 MB or 64 MB.
const maxText = 1 << 20

// errNotSent marks an error that occurred while a statement's text was built.
var errNotSent = errors.New("the statement was not sent")

func (s sender) exec(ctx context.Context, text string, args []any) (int64, error) {
	result, err := s.execResult(ctx, text, args)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

// execResult returns the result of the last of a text's statements.
func (s sender) execResult(ctx context.Context, text string, args []any) (sql.Result, error) {
	all, err := s.statements(ctx, text, args)
	if err != nil {
		return nil, err
	}
	return s.execEach(ctx, all)
}

func (s sender) execEach(ctx context.Context, all []statement) (result sql.Result, err error) {
	result = sqldriver.RowsAffected(0)
	for _, one := range all {
		if result, err = s.ExecContext(ctx, one.text, one.params...); err != nil {
			return nil, err
		}
	}
	return result, nil
}

// query returns the first result set of a text's statements. The later statements have run once the
// rows are closed.
func (s sender) query(ctx context.Context, text string, args []any) (driver.Rows, error) {
	all, err := s.statements(ctx, text, args)
	if err != nil {
		return nil, err
	}
	for i, one := range all {
		found, err := s.QueryContext(ctx, one.text, one.params...)
		if err != nil {
			return nil, err
		}
		columns, err := found.Columns()
		if err != nil || len(columns) == 0 && i < len(all)-1 {
			if err := errors.Join(err, found.Err(), found.Close()); err != nil {
				return nil, err
			}
			continue
		}
		return &rows{Rows: found, rest: func() error {
			_, err := s.execEach(ctx, all[i+1:])
			return err
		}}, nil
	}
	return nil, errors.Join(errNotSent, errors.New("mysql: the statement is empty"))
}

// rows converts values to the types that sqlq expects. Text is a string, and an integer is an int64
// unless it is too large.
type rows struct {
	*sql.Rows
	rest  func() error // runs the remaining statements; may be nil
	types []string     // database type of each column; nil until first needed
}

func (r *rows) Scan(dest ...any) error {
	if err := r.Rows.Scan(dest...); err != nil {
		return err
	}
	for i, d := range dest {
		v, ok := d.(*any)
		if !ok {
			continue
		}
		value, ok := (*v).([]byte)
		if !ok {
			continue
		}
		name, err := r.typeOf(i)
		if err != nil {
			return err
		}
		switch {
		case name == "UNSIGNED BIGINT": // the driver returns digits above math.MaxInt64
			n, err := strconv.ParseUint(string(value), 10, 64)
			if err != nil {
				return err
			}
			*v = n
		case !strings.HasSuffix(name, "BINARY") && !strings.HasSuffix(name, "BLOB"):
			*v = string(value)
		}
	}
	return nil
}

// Columns returns the column names without the table prefix that columnsWithAlias=true adds.
func (r *rows) Columns() ([]string, error) {
	prefixed, err := r.Rows.Columns()
	names := make([]string, len(prefixed))
	for i, name := range prefixed {
		names[i] = name[strings.LastIndexByte(name, '.')+1:]
	}
	return names, err
}

// typeOf returns the database type of column i. It can fail after a successful scan, because the end
// of the query's context closes the rows.
func (r *rows) typeOf(i int) (string, error) {
	if r.types == nil {
		types, err := r.ColumnTypes()
		if err != nil {
			return "", err
		}
		r.types = make([]string, len(types))
		for n, t := range types {
			r.types[n] = t.DatabaseTypeName()
		}
	}
	return r.types[i], nil
}

// Close reads the remaining result sets, so that it returns the error of a later statement.
func (r *rows) Close() error {
	err := r.Rows.Err()
	for err == nil && r.Rows.NextResultSet() {
	}
	err = errors.Join(err, r.Rows.Err(), r.Rows.Close())
	if err == nil && r.rest != nil {
		rest := r.rest
		r.rest = nil
		err = rest()
	}
	return err
}

// runEach runs the statements of head and then steps, with a round trip for each.
func runEach(ctx context.Context, q sender, head []string, steps []driver.Step) error {
	for _, text := range head {
		if _, err := q.ExecContext(ctx, text); err != nil {
			return err
		}
	}
	for i := range steps {
		if err := runStep(ctx, q, &steps[i]); err != nil {
			return &driver.StepError{Index: i, Err: err}
		}
	}
	return nil
}

func runStep(ctx context.Context, q sender, s *driver.Step) error {
	if s.Rows == nil {
		result, err := q.execResult(ctx, s.SQL, s.Args)
		if err == nil {
			n, _ := result.RowsAffected() // neither call can fail
			id, _ := result.LastInsertId()
			report(s, n, id)
		}
		return err
	}
	found, err := q.query(ctx, s.SQL, s.Args)
	if err != nil {
		return err
	}
	err = s.Rows(found)
	return errors.Join(err, found.Close())
}

// report passes the result of a statement without rows to its step.
func report(s *driver.Step, affected, id int64) {
	if s.Touched != nil {
		s.Touched(affected)
	}
	if s.InsertID != nil {
		s.InsertID(uint64(id))
	}
}

// chunk is a group of statements that are sent as one text.
type chunk struct {
	texts []string
	size  int
	steps []*driver.Step // the steps that expect a result
	at    []int          // for each of those steps, its first index in texts
	reads bool           // those steps read rows instead of counts
	first int            // the index of the first step
}

// sendChunks runs the statements of head and then steps in as few texts as possible. One text can
// return either rows or counts of affected rows, but not both.
//
// On Galera, COMMIT is a text of its own. After other statements in one text, it can report success
// for a transaction that lost a conflict with another node.
func (c *conn) sendChunks(ctx context.Context, head []string, steps []driver.Step) error {
	galera := c.driverConn != nil && c.driverConn.galera
	limit := maxText
	if c.maxPacket > 0 {
		limit = int(min(maxText, c.maxPacket/2))
	}
	now := chunk{texts: head}
	for i := range steps {
		s := &steps[i]
		texts, err := inline(s.SQL, s.Args)
		if err != nil {
			return &driver.StepError{Index: i, Err: errors.Join(errNotSent, err)}
		}
		size := 0
		for _, text := range texts {
			size += len(text)
		}
		wants := s.Rows != nil || s.Touched != nil || s.InsertID != nil
		atCommit := galera && (s.SQL == commit || i > 0 && steps[i-1].SQL == commit)
		if atCommit || len(now.texts) > 0 && now.size+size > limit || wants && len(now.steps) > 0 && now.reads != (s.Rows != nil) {
			if err := c.sendChunk(ctx, &now); err != nil {
				return err
			}
			now = chunk{first: i}
		}
		if wants {
			now.reads = s.Rows != nil
			now.steps = append(now.steps, s)
			now.at = append(now.at, len(now.texts))
		}
		now.texts = append(now.texts, texts...)
		now.size += size
	}
	return c.sendChunk(ctx, &now)
}

func (c *conn) sendChunk(ctx context.Context, of *chunk) (err error) {
	if len(of.texts) == 0 {
		return nil
	}
	text := strings.Join(of.texts, ";\n")
	if of.reads {
		err = c.readChunk(ctx, text, of.steps)
	} else {
		err = c.countChunk(ctx, text, of)
	}
	if err != nil {
		return &driver.StepError{Index: of.first, Err: err}
	}
	return nil
}

// readChunk sends a text and passes each result set to its step.
func (c *conn) readChunk(ctx context.Context, text string, steps []*driver.Step) error {
	found, err := c.c.QueryContext(ctx, text)
	if err != nil {
		return err
	}
	for i, s := range steps {
		if i > 0 && !found.NextResultSet() {
			return errors.Join(found.Err(), errNoRows, found.Close())
		}
		if err := s.Rows(resultSet{&rows{Rows: found}}); err != nil {
			return errors.Join(err, found.Close())
		}
	}
	return (&rows{Rows: found}).Close()
}

var errNoRows = errors.New("mysql: a statement returned no result set")

// resultSet is one of several result sets. Closing it leaves the others readable.
type resultSet struct{ *rows }

func (resultSet) Close() error { return nil }

// countChunk sends a text and reports the affected rows of each step.
func (c *conn) countChunk(ctx context.Context, text string, of *chunk) error {
	return c.c.Raw(func(dc any) error {
		result, err := dc.(sqldriver.ExecerContext).ExecContext(ctx, text, nil)
		if err != nil || len(of.steps) == 0 {
			return err
		}
		all, ok := result.(mysqldriver.Result)
		if !ok {
			return errNoCounts
		}
		counts := all.AllRowsAffected()
		ids := all.AllLastInsertIds()
		for i, s := range of.steps {
			if of.at[i] >= len(counts) {
				return errNoCounts
			}
			report(s, counts[of.at[i]], ids[of.at[i]])
		}
		return nil
	})
}

var errNoCounts = errors.New("mysql: the driver did not report the affected rows of each statement")
