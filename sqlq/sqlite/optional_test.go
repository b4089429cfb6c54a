package sqlite

import "github.com/settlemq/settle/sqlq/internal/schema"

// The optional interfaces of this dialect. The engine detects them at run time, so only these
// assertions notice a signature that no longer matches.
var (
	_ schema.GroupSkipper    = dialect{}
	_ schema.InMemorySorter  = dialect{}
	_ schema.SetDialect      = dialect{}
	_ schema.IDReturner      = dialect{}
	_ schema.WaitingInserter = dialect{}
	_ schema.OutageErrors    = dialect{}
	_ schema.RowErrors       = dialect{}
	_ schema.TimeLimitErrors = dialect{}
	_ schema.Excluder        = dialect{}
	_ schema.HeaderReader    = dialect{}
	_ schema.HeaderWriter    = dialect{}
	_ schema.Searcher        = dialect{}
	_ schema.IndexNamer      = dialect{}
	_ schema.ConditionalDDL  = dialect{}
	_ schema.ColumnInspector = dialect{}
	_ schema.TimeShifter     = dialect{}
	_ schema.TimeConverter   = dialect{}
	_ schema.TableLister     = dialect{}
	_ schema.Migrator        = dialect{}
	_ schema.TableGuard      = dialect{}
	_ schema.IndexGuard      = dialect{}
)
