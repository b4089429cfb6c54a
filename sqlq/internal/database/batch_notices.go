package database

import "sync"

// This file tells the batch services of this process which job batch to check. A notice is only a hint: the
// sweep of each service finds the same changes later.

// BatchNotice reports a change to a job batch or to one of its members.
type BatchNotice struct {
	// ID is the batch that may be able to finish. It may be empty.
	ID string
	// Cancelling reports that the cancellation of a batch has begun.
	Cancelling bool
	// Uncommitted reports that the change belongs to a transaction whose commit will not be reported.
	Uncommitted bool
	// Released is the id of a job with steps that its worker has returned to the queue. It may be a parent whose
	// children have ended meanwhile. The other fields are then unset.
	Released string
}

type batchListener struct {
	table string
	hear  func(BatchNotice)
}

// batchListeners is a set of *batchListener.
type batchListeners struct{ sync.Map }

// ListenForBatches calls hear for each notice about the batches of a job table, until stop is called. hear must
// not block.
func ListenForBatches(db *Database, table string, hear func(BatchNotice)) (stop func()) {
	all := StateOf[batchListeners](db)
	l := &batchListener{table, hear}
	all.Store(l, nil)
	return func() { all.Delete(l) }
}

// AnnounceBatch passes a notice to the listeners of a job table.
func AnnounceBatch(db *Database, table string, n BatchNotice) {
	for key := range StateOf[batchListeners](db).Range {
		if l := key.(*batchListener); l.table == table {
			l.hear(n)
		}
	}
}
