package settleui

import (
	"context"
	"log/slog"
	"net/http/httptest"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/settlemem"
)

func TestOverview_FollowsAddedAndRemovedQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), StartEmpty: true}
		ui := New(rt, Options{})
		overview := func() string {
			w := httptest.NewRecorder()
			uitest.Local(ui).ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
			return w.Body.String()
		}
		go func() { assert.NoError(t, rt.Run(t.Context())) }()
		synctest.Wait()
		queue := new(settlemem.Broker).Queue("tenant-7")
		sub := rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
		require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
		synctest.Wait()
		assert.Contains(t, overview(), "tenant-7")
		require.NoError(t, sub.Remove(t.Context()))
		assert.NotContains(t, overview(), "tenant-7")
		for source := range ui.(*handler).recorder.sources.Range {
			t.Errorf("the chart of %v is still in memory", source)
		}
		require.NoError(t, rt.Shutdown(t.Context()))
	})
}
