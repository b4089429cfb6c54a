package consume

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file chooses a fast compression for the Steps column. The server compresses the whole column again at each step,
// and with its default method that takes most of the time of a long workflow.

// compressedSize is the size of a column from which the server may compress it.
const compressedSize = 1500

// loadCompression finds out once whether the server has a fast compression. Like [core.loadRole], it must run before a
// step's transaction begins.
func (s *core) loadCompression(ctx context.Context) error {
	db := s.queue.DB
	d, compresses := db.Dialect.(schema.StepsCompressor)
	if !compresses || s.compression.Load() != nil {
		return nil
	}
	check, choose := d.FastCompression()
	found, err := driver.QueryOne(ctx, db.DB, check, nil, new(int))
	switch {
	case err != nil && s.classify(err).Retryable(), err != nil && !db.Answered(err):
		return fmt.Errorf("reading the server's compression methods: %w", err)
	case err != nil:
		database.WarnOnce(db, s.queue.Table.Name, "long workflows are slow: cannot read the server's compression methods", "error", err)
	}
	var first []driver.Step
	if found {
		first = []driver.Step{{SQL: choose}}
	}
	s.compression.Store(&first)
	return nil
}

// compressing returns the statements of a transaction whose largest patch applies to a column of the given size.
func (s *core) compressing(size int, writes ...driver.Step) []driver.Step {
	if first := s.compression.Load(); first != nil && size >= compressedSize {
		return slices.Concat(*first, writes)
	}
	return writes
}
