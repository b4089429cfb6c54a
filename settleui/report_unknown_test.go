package settleui_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

func TestRedrive_ReportsUnconfirmedCopiesAsUnknown(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		var broker settlemem.Broker
		for _, body := range []string{"sent", "lost", "lost", "rejected"} {
			m := settle.Message{Body: []byte(body), Headers: settle.Headers{settle.HeaderDeadSource: orders}}
			require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), m))
		}
		broker.FailPublish = func(_ string, m settle.Message) error {
			return map[string]error{
				"lost":     fmt.Errorf("the connection was cut: %w", settle.ErrUnconfirmed),
				"rejected": errors.New("the queue is full"),
			}[string(m.Body)]
		}
		replica := func() *visitor {
			return &visitor{t: t, page: idle(t, broker.Queue("orders"), "orders.dead", settleui.Options{}).page}
		}
		asked := replica().post(dead(), "ask", "send back", "all", "on")
		result := asked.submit()
		for _, text := range []string{result.text(), replica().open(result.address).text()} {
			assert.Contains(t, text, "1 dead letter redriven")
			assert.Contains(t, text, "1 dead letter could not be redriven")
			assert.Contains(t, text, "The result is unknown for 2 dead letters")
			assert.Contains(t, text, "can run them twice")
		}
		assert.Contains(t, result.text(), "IDs: 2, 3")
		assert.Contains(t, asked.submit().text(), "Already done", "a second click must not send them again")
	})
}
