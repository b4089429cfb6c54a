package outbox

import (
	"context"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/sqlite"
)

type customPublisher struct{ settle.Publisher }

func TestRelays_WarnOfDifferentDestinations(t *testing.T) {
	var broker *rabbit.Broker
	emails := broker.Jobs("emails")
	reports := broker.Jobs("reports")
	for name, c := range map[string]struct {
		first, second settle.Publisher
		secondTable   string
		warns         bool
	}{
		"two queues":         {emails, reports, "outbox", true},
		"two routing keys":   {&rabbit.Publisher{RoutingKey: "emails"}, &rabbit.Publisher{RoutingKey: "reports"}, "outbox", true},
		"a queue more":       {emails, ByQueue(emails, reports), "outbox", true},
		"one queue":          {emails, &rabbit.Publisher{RoutingKey: "emails"}, "outbox", false},
		"the same queues":    {ByQueue(reports, emails), ByQueue(emails, reports), "outbox", false},
		"two outboxes":       {emails, reports, "other", false},
		"a custom publisher": {emails, customPublisher{reports}, "outbox", false},
	} {
		t.Run(name, func(t *testing.T) {
			db, err := sqlite.Open(filepath.Join(t.TempDir(), "db"), sqlite.Options{})
			require.NoError(t, err)
			defer db.Close()
			var log strings.Builder
			o := Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}
			first := &Relay{Box: New(db, Standard("outbox"), o), Publisher: c.first}
			second := &Relay{Box: New(db, Standard(c.secondTable), o), Publisher: c.second}
			ended, cancel := context.WithCancel(t.Context())
			cancel()
			end := first.noteDestination()
			assert.NoError(t, second.Run(ended))
			assert.Equal(t, c.warns, strings.Contains(log.String(), "relays have different destinations"), log.String())

			end()
			log.Reset()
			assert.NoError(t, second.Run(ended))
			assert.Empty(t, log.String(), "the first relay has stopped")
		})
	}
}
