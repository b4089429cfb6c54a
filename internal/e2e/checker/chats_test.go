package checker

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// This file has the operations that only chats get. Each is sent two signals and several messages, in a random order.
// That is more than it receives, so the last ones become dead letters or are too late.

// toMailbox stands for a message among the indexes of chatSignals.
const toMailbox = -1

func (o *flowOperator) newChat() flowJob {
	chat := o.newFlow()
	// Only without a timeout does a lost wake-up stop the chat.
	chat.ChatTimeout = pick(o.random, app.Forever, app.Forever, time.Second)
	sends := append(slices.Repeat([]int{toMailbox}, chatLength), 0, 1)
	o.random.Shuffle(len(sends), func(i, j int) { sends[i], sends[j] = sends[j], sends[i] })
	o.unsent[chat] = sends
	return chat
}

// sendToChat sends a chat its next few values, in turn.
func (o *flowOperator) sendToChat(chat flowJob) {
	ctx := o.t.Context()
	for range min(1+o.random.IntN(3), len(o.unsent[chat])) {
		topic := o.unsent[chat][0]
		value := fmt.Sprint(len(o.unsent[chat]), " to go for ", chat.key())
		o.unsent[chat] = o.unsent[chat][1:]
		var err error
		if topic == toMailbox {
			err = chatMailbox.Send(ctx, o.queue, o.ids[chat], value)
		} else {
			err = chatSignals[topic].Send(ctx, o.queue, o.ids[chat], value)
		}
		if !errors.Is(err, job.ErrSignalTooLate) {
			require.NoError(o.t, err)
			o.journal.Record(history.Event{Kind: history.ChatSent, Subject: chat.String(), Note: value})
		}
	}
}

// recordUnread records the dead letters of the values that a chat which has succeeded did not receive.
func (o *flowOperator) recordUnread(chat flowJob) {
	ofChat := fmt.Sprintf("SELECT concat(id, '') FROM %s WHERE queue LIKE 'settle.signal.%%' AND msg_key = '%s'", o.table().Name, o.ids[chat])
	o.awaitProgress(func() bool { return len(o.readRows(ofChat+" AND final_state IS NULL", 1)) == 0 })
	for _, row := range o.readRows(ofChat, 1) {
		letter, err := o.queue.Get(o.t.Context(), strings.TrimSpace(row))
		require.NoError(o.t, err)
		if letter.Final != sqlq.FinalDead {
			continue
		}
		e := history.Event{Kind: history.ChatDead, Subject: chat.String(), Err: letter.Cause}
		require.NoError(o.t, json.Unmarshal(letter.Message.Body, &e.Note))
		o.journal.Record(e)
	}
}
