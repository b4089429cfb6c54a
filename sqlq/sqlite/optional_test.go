package sqlite

import (
	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// The optional interfaces of this dialect. The engine detects them at run time, so only these
// assertions notice a signature that no longer matches.
var (
	_ schema.InMemorySorter  = dialect{}
	_ schema.TimeLimitErrors = dialect{}
	_ schema.HeaderWriter    = dialect{}
	_ schema.IndexNamer      = dialect{}
	_ schema.TimeConverter   = dialect{}
	_ migrate.IndexGuard     = dialect{}
)
