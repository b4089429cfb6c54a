package postgres

import "github.com/settlemq/settle/sqlq/internal/schema"

// The optional interfaces of this dialect. The engine detects them at run time, so only these
// assertions notice a signature that no longer matches.
var (
	_ schema.GroupSkipper       = dialect{}
	_ schema.Server             = dialect{}
	_ schema.SetDialect         = dialect{}
	_ schema.StatementClock     = dialect{}
	_ schema.IDReturner         = dialect{}
	_ schema.WaitingInserter    = dialect{}
	_ schema.KeyGuarder         = dialect{}
	_ schema.PayloadGuard       = dialect{}
	_ schema.OutageErrors       = dialect{}
	_ schema.SequenceErrors     = dialect{}
	_ schema.RowErrors          = dialect{}
	_ schema.Excluder           = dialect{}
	_ schema.Suppressor         = dialect{}
	_ schema.StepsWriter        = dialect{}
	_ schema.RoleSwitcher       = dialect{}
	_ schema.HeaderReader       = dialect{}
	_ schema.HeaderWriter       = dialect{}
	_ schema.Searcher           = dialect{}
	_ schema.IndexForcer        = dialect{}
	_ schema.HeapDialect        = dialect{}
	_ schema.LockSkipper        = dialect{}
	_ schema.UnlockedSelector   = dialect{}
	_ schema.PathChecker        = dialect{}
	_ schema.IndexNamer         = dialect{}
	_ schema.ConditionalDDL     = dialect{}
	_ schema.ColumnInspector    = dialect{}
	_ schema.DefaultPathChecker = dialect{}
	_ schema.TimeShifter        = dialect{}
	_ schema.RecordTuner        = dialect{}
	_ schema.PathSearcher       = dialect{}
	_ schema.VacuumExcluder     = dialect{}
	_ schema.TableLister        = dialect{}
	_ schema.Migrator           = dialect{}
	_ schema.ServerMigrator     = dialect{}
)
