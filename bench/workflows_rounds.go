package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
)

// This file times the shapes of workflows, and formats their figures.

const (
	// flowRoundLimit ends a round whose workflows take far too long. The library then has no figures in that row.
	flowRoundLimit = time.Minute
	// flowWarmUp is the most steps, children or signals of a workflow in the warm-up.
	flowWarmUp = 20
)

// The figures of a row. Each name follows that of a library.
const (
	figureFlowRate = ", workflows/s"
	figureFlowCPU  = ", process CPU per workflow, ms"
	figureFlowLog  = ", log per workflow, kB"
)

// flowRows is a table of shapes on one database.
type flowRows struct {
	database  flowDatabase
	libraries []string
	shapes    []flowShape
}

func (r flowRows) part(name, set string) part {
	return part{name: name, set: set, about: r.database.about, matchesRows: true, extras: []extra{{"throughput", r.measure}}}
}

func (shape flowShape) row() string {
	if shape.callers == 1 {
		return shape.title() + ", 1 caller"
	}
	return fmt.Sprintf("%s, %d callers", shape.title(), shape.callers)
}

func (r flowRows) measure(ctx context.Context, w *sheet, scale int) error {
	libraries := w.selected(r.libraries)
	for _, shape := range r.shapes {
		if !strings.Contains(shape.row(), w.match) {
			continue
		}
		shape.flow = shape.resized(func(count int) int { return count / scale })
		if err := r.measureRow(ctx, w, libraries, shape); err != nil {
			return fmt.Errorf("%s: %w", shape.row(), err)
		}
	}
	header, rows := flowTableOf(w.series, libraries, figureFlowRate, figureFlowCPU, figureFlowLog)
	table(w, append([][]string{header}, rows...))
	return nil
}

// flowContestant is a library in one row.
type flowContestant struct {
	library        string
	engine         flowEngine
	rate, cpu, log []float64
	failed         bool
}

// measureRow lets the libraries take turns. It starts no further round once they have taken twice the planned time.
func (r flowRows) measureRow(ctx context.Context, w *sheet, libraries []string, shape flowShape) error {
	written, closeLog, err := r.openLog()
	if err != nil {
		return err
	}
	defer closeLog()
	var field []*flowContestant
	for _, library := range libraries {
		c := &flowContestant{library: library}
		if library == dbosLibrary {
			c.engine, err = openDBOS(ctx)
		} else {
			c.engine, err = (&settleFlows{database: r.database}).open(ctx)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", library, err)
		}
		defer c.engine.end()
		field = append(field, c)
	}
	turns := slices.Clone(field)
	takeTurns := func(do func(context.Context, *flowContestant) error) {
		for _, c := range turns {
			ctx, cancel := context.WithTimeout(ctx, flowRoundLimit)
			if err := do(ctx, c); err != nil {
				log.Printf("%s: %s failed: %v", shape.row(), c.library, err)
				c.failed = true
				c.engine.end() // its unfinished workflows would slow down the others
			}
			cancel()
		}
		turns = slices.DeleteFunc(turns, func(c *flowContestant) bool { return c.failed })
		slices.Reverse(turns)
	}

	small := flowShape{shape.resized(func(count int) int { return min(count, flowWarmUp) }), shape.callers}
	takeTurns(func(ctx context.Context, c *flowContestant) error {
		_, err := c.engine.callFor(ctx, small, w.round/2)
		return err
	})
	end := time.Now().Add(2 * time.Duration(w.rounds*len(field)) * w.round)
	for round := 0; round == 0 || round < w.rounds && time.Now().Before(end); round++ {
		takeTurns(func(ctx context.Context, c *flowContestant) error { return c.runRound(ctx, shape, w.round, written) })
	}
	for _, c := range field {
		if c.failed {
			w.keep(shape.row(), c.library+figureFlowRate, 0)
			continue
		}
		w.keep(shape.row(), c.library+figureFlowRate, c.rate...)
		w.keep(shape.row(), c.library+figureFlowCPU, c.cpu...)
		if r.database.logBytes != "" {
			w.keep(shape.row(), c.library+figureFlowLog, c.log...)
		}
	}
	return ctx.Err()
}

// openLog returns a counter of the bytes in the server's log. It stays zero if the database does not report them.
func (r flowRows) openLog() (written counter, closeLog func() error, err error) {
	if r.database.logBytes == "" {
		return func(context.Context) (int, error) { return 0, nil }, func() error { return nil }, nil
	}
	db, err := r.database.open()
	if err != nil {
		return nil, nil, err
	}
	return func(ctx context.Context) (n int, err error) {
		err = db.QueryRowContext(ctx, r.database.logBytes).Scan(&n)
		return n, err
	}, db.Close, nil
}

func (c *flowContestant) runRound(ctx context.Context, shape flowShape, length time.Duration, written counter) error {
	var finished int64
	round := contestant{name: c.library, prepare: func(context.Context, int) (run, error) {
		return run{do: func(ctx context.Context) (err error) {
			finished, err = c.engine.callFor(ctx, shape, length)
			return err
		}}, nil
	}}
	before, err := written(ctx)
	if err != nil {
		return err
	}
	whole, err := round.measure(ctx, 1)
	after, unread := written(ctx)
	if err := errors.Join(err, unread); err != nil {
		return err
	}
	workflows := float64(finished)
	c.rate = append(c.rate, whole.perSecond*workflows)
	c.cpu = append(c.cpu, whole.cpu.Seconds()*1000/workflows)
	c.log = append(c.log, float64(after-before)/1000/workflows)
	return nil
}

// flowTableOf returns a table with a column for each library and figure that was measured.
func flowTableOf(series []figures.Series, libraries []string, shown ...string) (header []string, rows [][]string) {
	values := make(map[[2]string][]float64)
	measured := make(map[string]bool)
	for _, s := range series {
		if len(rows) == 0 || rows[len(rows)-1][0] != s.Row {
			rows = append(rows, []string{s.Row})
		}
		values[[2]string{s.Row, s.Figure}] = s.Values
		measured[s.Figure] = true
	}
	header = []string{"Workflow"}
	addColumn := func(title string, cell func(row string) string) {
		header = append(header, title)
		for i, row := range rows {
			rows[i] = append(row, cell(row[0]))
		}
	}
	if len(libraries) > 1 {
		addColumn("Ratio", func(row string) string {
			ours := median(values[[2]string{row, libraries[0] + figureFlowRate}])
			theirs := median(values[[2]string{row, libraries[1] + figureFlowRate}])
			if ours == 0 || theirs == 0 {
				return ""
			}
			return "**" + ratioText(ours/theirs) + "**"
		})
	}
	for _, figure := range shown {
		for _, library := range libraries {
			if name := library + figure; measured[name] {
				addColumn(name, func(row string) string { return flowCell(figure, values[[2]string{row, name}]) })
			}
		}
	}
	return header, rows
}

// flowCell formats a median with at least three digits. A rate also gets half of its range.
func flowCell(figure string, values []float64) string {
	s := figures.SpreadOf(values)
	text := strconv.FormatFloat(s.Median, 'g', 3, 64)
	if s.Median >= 100 {
		text = thousands(s.Median)
	}
	switch {
	case len(values) == 0:
		return ""
	case figure == figureFlowRate && s.Median == 0:
		return "failed"
	case figure == figureFlowRate:
		return text + halfRangeText(s)
	}
	return text
}
