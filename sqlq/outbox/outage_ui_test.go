package outbox_test

import (
	"log/slog"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestRelay_BrokerOutageIsVisibleInTheWebUI(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		line := faults.Proxy(t, services.URL(t, services.Rabbit))
		line.Refuse()
		db, box, _ := standard(t, s)
		db.record(t, box, texts(10, "m")...)
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), StartEmpty: true}
		rt.Add(&outbox.Relay{Box: box, Publisher: &rabbit.Publisher{Broker: newBroker(t, line.URL())}, Done: outbox.OnConfirm, PublishTimeout: time.Second})
		ui := uitest.Local(settleui.New(rt, settleui.Options{}))
		result := make(chan error, 1)
		go func() { result <- rt.Run(t.Context()) }()
		defer func() {
			assert.NoError(t, rt.Shutdown(t.Context()))
			assert.NoError(t, <-result)
		}()

		require.EventuallyWithT(t, func(c *assert.CollectT) {
			assert.HTTPBodyContains(c, ui, http.MethodGet, "/", nil, "the broker is unreachable")
			assert.HTTPBodyContains(c, ui, http.MethodGet, "/", map[string][]string{"view": {"outbox"}}, "Sending fails: the broker is unreachable")
			stored, err := box.SendError(t.Context())
			assert.NoError(c, err)
			assert.Contains(c, stored, "the broker is unreachable")
			d, err := box.Depth(t.Context())
			require.NoError(c, err)
			assert.Equal(c, []int{0, 10}, []int{*d.Ready, *d.InWork})
			assert.Positive(c, *d.Age)
		}, sqltest.Deadline, 50*time.Millisecond)
	})
}
