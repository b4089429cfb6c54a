package engine

import "github.com/settlemq/settle"

var _ settle.ServerSource = (*Queue)(nil)

// Server implements [settle.ServerSource]. It returns the first configured host of the database.
func (q *Queue) Server() settle.Server { return q.db.Server }
