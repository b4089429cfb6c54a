package engine

import "github.com/settlemq/settle/sqlq/internal/schema"

// Excluder is an optional interface of a [Dialect]. With it, a consumer of a Lease queue can skip
// the rows of keys that have reached a shared limit.
type Excluder = schema.Excluder

// Window selects claimable rows that are adjacent in the claim index. See [Excluder].
type Window = schema.Window
