package inbox

import (
	"fmt"
	"slices"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file keeps one Consumer from marking the messages of two queues, unless Options.SameMessages is set.

// queueUses lists the queues whose messages the inboxes of one database are marking.
type queueUses struct {
	mu  sync.Mutex // guards all
	all []queueUse // has an entry for each open session, and one for each queue of MarkIn
}

type queueUse struct {
	table, consumer string
	queue           settle.Place
	sameMessages    bool
	session         bool
}

// use records that the inbox marks the messages of a queue, until release is called. Only a session calls that.
func (b *Box[T]) use(t *layout, queue settle.Place, session bool) (release func(), err error) {
	mine := queueUse{t.Ref(), b.o.Consumer, queue, b.o.SameMessages, session}
	uses := database.StateOf[queueUses](b.db)
	uses.mu.Lock()
	defer uses.mu.Unlock()
	for _, other := range uses.all {
		if other.table == mine.table && other.consumer == mine.consumer && other.queue != queue && (!other.sameMessages || !mine.sameMessages) {
			return nil, b.store.Reject("Consumer",
				fmt.Sprintf("it is used for the queues %s and %s, so each would skip the ids that the other has handled", other.queue.ControlName(), queue.ControlName()),
				"give each queue its own Consumer, or set Options.SameMessages if a message in both must be handled only once")
		}
	}
	if session || !slices.Contains(uses.all, mine) {
		uses.all = append(uses.all, mine)
	}
	return sync.OnceFunc(func() {
		uses.mu.Lock()
		defer uses.mu.Unlock()
		i := slices.Index(uses.all, mine)
		uses.all = slices.Delete(uses.all, i, i+1)
	}), nil
}
