package mysql

import (
	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// The optional interfaces of this dialect. The engine detects them at run time, so only these
// assertions notice a signature that no longer matches.
var (
	_ schema.Server          = dialect{}
	_ schema.FloorsEncoder   = dialect{}
	_ schema.ShortPoller     = dialect{}
	_ schema.ClaimAdapter    = dialect{}
	_ schema.PlainSettler    = dialect{}
	_ schema.IDWriter        = dialect{}
	_ schema.IDReplier       = dialect{}
	_ schema.ReplyInserter   = dialect{}
	_ schema.Autocommitter   = dialect{}
	_ schema.KeyGuarder      = dialect{}
	_ schema.TimeLimitErrors = dialect{}
	_ schema.StepsWriter     = dialect{}
	_ schema.HeaderWriter    = dialect{}
	_ schema.FullIndexer     = dialect{}
	_ schema.LockSkipper     = dialect{}
	_ migrate.ServerMigrator = dialect{}
	_ migrate.CatalogErrors  = dialect{}
)
