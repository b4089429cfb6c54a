package schema

import "github.com/settlemq/settle/sqlq/internal/driver"

// This file has the parts of job batches that package batch shares with the engine.

// BatchTables returns the names of the tables that store the batches of a job table. They are in
// the job table's schema. The names are fixed, so that retention and redrives need no setting.
func BatchTables(jobs string) (batches, parts string) {
	return jobs + "_batches", jobs + "_batch_parts"
}

// BatchTx is a transaction whose published messages become members of a batch. It lives for one
// call of PublishIn or EnqueueIn.
type BatchTx struct {
	driver.Execer
	ID    string
	Added map[string]int64 // receives the number of inserted rows, by group
}
