package replay

import (
	"context"
	"errors"
	"fmt"
	"reflect"
)

// Rows is the result of a query.
type Rows interface {
	Next() bool
	Scan(dest ...any) error
	Err() error
	Close() error
}

// Query is like [Value] for rows. It records the values that the first caller scans, so every caller
// of a query must read it in the same way.
func Query(ctx context.Context, query string, args []any, run func() (Rows, error)) (Rows, error) {
	r, ok := ctx.Value(roleKey{}).(role)
	if !ok {
		return run()
	}
	key := keyOf(query, args)
	if known, ok := r.results[key].(player); ok {
		return &known, nil
	}
	rows, err := send(r, run)
	if err != nil || !r.records {
		return rows, err
	}
	return &recorder{Rows: rows, keep: func(p player) { r.results[key] = p }}, nil
}

// row holds copies of the values that were scanned from one row.
type row []reflect.Value

// recorder passes the rows that were read to keep when it is closed, unless anything failed.
type recorder struct {
	Rows
	keep    func(player)
	columns []string
	read    []row
	failed  bool
}

func (r *recorder) Columns() (names []string, err error) {
	named, ok := r.Rows.(interface{ Columns() ([]string, error) })
	if !ok {
		return nil, errors.New("the driver does not report column names")
	}
	r.columns, err = named.Columns()
	return r.columns, err
}

func (r *recorder) Next() bool {
	found := r.Rows.Next()
	if found {
		r.read = append(r.read, nil)
	}
	return found
}

func (r *recorder) Scan(dest ...any) error {
	if err := r.Rows.Scan(dest...); err != nil {
		r.failed = true
		return err
	}
	values := make(row, len(dest))
	for i, d := range dest {
		scanned := reflect.ValueOf(d).Elem()
		values[i] = reflect.New(scanned.Type()).Elem()
		values[i].Set(scanned)
	}
	r.read[len(r.read)-1] = values
	return nil
}

func (r *recorder) Close() error {
	err := r.Rows.Close()
	if err == nil && r.Err() == nil && !r.failed {
		r.keep(player{columns: r.columns, rest: r.read})
	}
	return err
}

// player returns recorded rows.
type player struct {
	columns []string
	current row
	rest    []row
}

func (p *player) Columns() ([]string, error) { return p.columns, nil }

func (p *player) Next() bool {
	if len(p.rest) == 0 {
		return false
	}
	p.current = p.rest[0]
	p.rest = p.rest[1:]
	return true
}

func (p *player) Scan(dest ...any) error {
	for i, d := range dest {
		into := reflect.ValueOf(d).Elem()
		if i >= len(p.current) || into.Type() != p.current[i].Type() {
			return fmt.Errorf("column %d of a shared result was not recorded as %s", i+1, into.Type())
		}
		into.Set(p.current[i])
	}
	return nil
}

func (*player) Err() error { return nil }

func (*player) Close() error { return nil }
