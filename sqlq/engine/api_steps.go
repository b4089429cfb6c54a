package engine

import "github.com/settlemq/settle/sqlq/internal/schema"

// StepsWriter is an optional interface of a [Dialect]. With it, the durable steps of concurrent jobs
// share a statement and a commit.
type StepsWriter = schema.StepsWriter

// StepsWrite is the update that stores a step. See [StepsWriter].
type StepsWrite = schema.StepsWrite
