package mysql

import "github.com/settlemq/settle/sqlq/internal/schema"

// The optional interfaces of this dialect. The engine detects them at run time, so only these
// assertions notice a signature that no longer matches.
var (
	_ schema.GroupSkipper    = dialect{}
	_ schema.Server          = dialect{}
	_ schema.FloorsEncoder   = dialect{}
	_ schema.ShortPoller     = dialect{}
	_ schema.ClaimAdapter    = dialect{}
	_ schema.PlainSettler    = dialect{}
	_ schema.SetDialect      = dialect{}
	_ schema.IDReturner      = dialect{}
	_ schema.IDWriter        = dialect{}
	_ schema.IDReplier       = dialect{}
	_ schema.ReplyInserter   = dialect{}
	_ schema.Autocommitter   = dialect{}
	_ schema.WaitingInserter = dialect{}
	_ schema.KeyGuarder      = dialect{}
	_ schema.OutageErrors    = dialect{}
	_ schema.RowErrors       = dialect{}
	_ schema.TimeLimitErrors = dialect{}
	_ schema.Excluder        = dialect{}
	_ schema.StepsWriter     = dialect{}
	_ schema.HeaderReader    = dialect{}
	_ schema.HeaderWriter    = dialect{}
	_ schema.FullIndexer     = dialect{}
	_ schema.Searcher        = dialect{}
	_ schema.LockSkipper     = dialect{}
	_ schema.ConditionalDDL  = dialect{}
	_ schema.ColumnInspector = dialect{}
	_ schema.TimeShifter     = dialect{}
	_ schema.TableLister     = dialect{}
	_ schema.Migrator        = dialect{}
	_ schema.ServerMigrator  = dialect{}
	_ schema.CatalogErrors   = dialect{}
)
