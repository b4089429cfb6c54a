package outbox

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file lets only one copy of a record start in a queue that allows one attempt. The relay cannot see that
// limit, so it may have sent several. The first copy to arrive ends the resends, and leaves two rows in the receipts
// table. One says that the queue has started the message, and its primary key decides between concurrent copies.
// The other names the copy, which must still run after a snooze or a redrive.

const (
	// sendHeader numbers the copies of a record. The first copy has none.
	sendHeader = "x-settle-outbox-send"
	// startPrefix begins both rows. No other receipt has it, because those are hexadecimal.
	startPrefix = "s"
	// outagePause is how long a message that starts only once is snoozed while the database is unavailable.
	outagePause = 5 * time.Second
)

// startRows returns the receipts for the start of d, each of at most 32 bytes. They are stored, so they must not
// change between releases.
func startRows(m *mark, d *settle.Delivery) (started, byCopy string) {
	send, err := strconv.ParseUint(d.Headers.Get(sendHeader), 10, 32)
	if err != nil {
		send = 1
	}
	started = startPrefix + m.receipt[:20]
	return started, fmt.Sprintf("%s-%d", started, send)
}

// screenStart decides whether a delivery that is not known to be a duplicate may call its handler.
func (b *Box) screenStart(ctx context.Context, m *mark, d *settle.Delivery) (screening, error) {
	if m.receipts == nil || !d.StartsOnce() {
		return screenMark, nil
	}
	var mayStart bool
	err := database.CommitLimited(ctx, b.db, func(tx driver.Execer) (err error) {
		mayStart, err = b.claimStart(database.StatementContext(ctx, b.db), tx, m, d)
		return err
	})
	switch {
	case err != nil:
		return screenFail, b.explain("recording the start of a message", err)
	case !mayStart:
		return screenSkip, nil
	}
	return screenMark, nil
}

// claimStart reports whether d is the copy that starts in its queue, and makes it that copy if there is none.
func (b *Box) claimStart(ctx context.Context, tx driver.Execer, m *mark, d *settle.Delivery) (mayStart bool, err error) {
	started, byCopy := startRows(m, d)
	run := func(text, receipt string) (changed bool) {
		args := m.args(nil)
		args["receipt"], args["copies"] = receipt, started+"-%"
		var n int64
		if err == nil {
			n, err = b.store.Exec(ctx, tx, text, args)
		}
		return n > 0
	}
	wasWaiting := run(m.t.stopResends, "")
	switch {
	case run(m.receipts.insert, started):
		run(m.receipts.insert, byCopy)
		return true, err
	case wasWaiting: // the earlier start had ended the resends, so the record has been redriven since
		run(m.receipts.restart, byCopy)
		return true, err
	case err != nil:
		return false, err
	}
	// No copy is named if the record was purged.
	var others int
	args := m.args(nil)
	args["receipt"], args["copies"] = byCopy, started+"-%"
	_, err = b.store.QueryRow(ctx, tx, m.receipts.otherCopies, args, &others)
	return others == 0, err
}
