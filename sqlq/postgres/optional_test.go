package postgres

import (
	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// The optional interfaces of this dialect. The engine detects them at run time, so only these
// assertions notice a signature that no longer matches.
var (
	_ schema.Server             = dialect{}
	_ schema.StatementClock     = dialect{}
	_ schema.KeyGuarder         = dialect{}
	_ schema.KeyProber          = dialect{}
	_ schema.PayloadGuard       = dialect{}
	_ schema.SequenceErrors     = dialect{}
	_ schema.Suppressor         = dialect{}
	_ schema.StepsWriter        = dialect{}
	_ schema.RoleSwitcher       = dialect{}
	_ schema.HeaderWriter       = dialect{}
	_ schema.IndexForcer        = dialect{}
	_ schema.HeapDialect        = dialect{}
	_ schema.LockSkipper        = dialect{}
	_ schema.UnlockedSelector   = dialect{}
	_ schema.PathChecker        = dialect{}
	_ schema.IndexNamer         = dialect{}
	_ schema.DefaultPathChecker = dialect{}
	_ schema.RecordTuner        = dialect{}
	_ schema.PathSearcher       = dialect{}
	_ schema.VacuumExcluder     = dialect{}
	_ migrate.ServerMigrator    = dialect{}
)
