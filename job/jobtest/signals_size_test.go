package jobtest

import (
	"context"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

func TestMailbox_LoopKeepsItsSize(t *testing.T) {
	mailbox := job.DefineMailbox[string]("chat")
	typ := job.Define[string]("endless")
	router := new(job.Router)
	router.Use(mailbox)
	received := 0
	typ.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
		_, err := job.Loop(ctx, "chat", 0, func(ctx context.Context, n int) (int, bool, error) {
			received = n
			_, _, err := mailbox.Receive(ctx, "next", time.Hour)
			return n + 1, true, err
		})
		return err
	})
	r := NewRunner(t, router.Handler(), typ, "")
	counters := regexp.MustCompile(`"rev":"\w+"|\d[\d.]*`)
	storedAfter := func(messages int) string {
		for received < messages {
			for range 100 {
				r.SendMessage(mailbox, "hello")
			}
			require.Equal(t, settle.ActionSnooze, r.RunAll().Action())
		}
		column, rows := r.last.snapshot()
		assert.Empty(t, rows)
		assert.Empty(t, r.Unread())
		return counters.ReplaceAllString(string(column), "0")
	}
	assert.Equal(t, storedAfter(100), storedAfter(10_000))
}
