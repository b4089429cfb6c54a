package migrate

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// A step of a migration is logged once it has taken slowStep, and then every slowStepInterval.
const (
	slowStep         = 5 * time.Second
	slowStepInterval = time.Minute
)

// logIfSlow logs at intervals that a step has not ended, until stop is called. It also covers the waits
// that return no error, such as that of an index build for older transactions.
func (m *tableMigration) logIfSlow() (stop func()) {
	began := time.Now()
	ctx, cancel := context.WithCancel(context.Background())
	var logging sync.WaitGroup
	logging.Go(func() {
		for wait := slowStep; ctxtime.Sleep(ctx, wait); wait = slowStepInterval {
			m.logger.Warn("migration is still running", "elapsed", time.Since(began).Round(time.Second).String(),
				"hint", "it builds an index, or waits for another process's migration, a long transaction or a connection")
		}
	})
	return func() {
		cancel()
		logging.Wait()
	}
}

// warnOfOtherSchema warns if a table that names no schema was found only later in the search path. It
// may be another service's, whose jobs this process would run.
func (m *tableMigration) warnOfOtherSchema(ctx context.Context) error {
	d, ok := m.db.Dialect.(schema.PathSearcher)
	if !ok || m.target.Table.Schema != "" || m.target.Index != nil {
		return nil
	}
	return m.read(ctx, func() error {
		home, err := m.db.Dialect.Home(ctx, m.catalog, m.target.Table.Name)
		if err != nil || home == "" {
			return err
		}
		first, err := d.FirstSchema(ctx, m.catalog)
		if err == nil && !strings.EqualFold(first, home) {
			m.logger.Warn("table found outside the current schema", "schema", home, "current_schema", first,
				"hint", "if it is another service's table, set app.Config.TablePrefix or Table.Schema; otherwise put its schema first in search_path")
		}
		return err
	})
}
