package pulsar

import (
	"context"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// An outbox relay publishes twenty records to Pulsar, which rejects one. That record is
// dead-lettered with the reason. The others arrive once, or twice if the rejection closed their
// producer.
func TestOutbox_RejectedRecordDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	space := v.namespace(true, true)
	topic := func(v *server, name string) string {
		v.do(http.MethodPut, path(space+"/"+name), nil)
		return space + "/" + name
	}
	terminated := topic(v, "terminated")
	typed := topic(v, "typed")
	v.do(http.MethodPost, path(terminated)+"/terminate", nil)
	v.do(http.MethodPost, "schemas/"+typed+"/schema", map[string]any{
		"type": "AVRO", "schema": `{"type":"record","name":"order","fields":[{"name":"name","type":"string"}]}`, "properties": map[string]string{},
	})
	b := v.broker()
	for name, c := range map[string]struct {
		breakIt func(m *settle.Message)
		reason  string
	}{
		"too large":          {func(m *settle.Message) { m.Body = make([]byte, 5000) }, "maxMessageSize"},
		"a terminated topic": {func(m *settle.Message) { m.To = terminated }, "terminated"},
		"another schema":     {func(m *settle.Message) { m.To = typed }, "schema"},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "too large" {
				services.Extended(t)
			}
			v := v.in(t)
			good := topic(v, strings.ReplaceAll(name, " ", "-"))
			v.do(http.MethodPost, path(good)+"/maxMessageSize", 1000)
			await(t, "the topic has no limit", func() bool { return string(v.do(http.MethodGet, path(good)+"/maxMessageSize", nil)) == "1000" })
			got := newJournal()
			run(t, got, &Subscription{Broker: b, Topic: good, SubscriptionName: subscriptionName}, ack, settle.Options{})

			db, err := sqlite.Open(filepath.Join(t.TempDir(), "outbox.db"), sqlite.Options{Poll: 50 * time.Millisecond})
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, db.Close()) })
			logged := new(logLines)
			box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: slog.New(slog.NewTextHandler(logged, nil))})
			require.NoError(t, box.CreateTable(t.Context()))
			names := numbered(20)
			record := make([]settle.Message, len(names))
			for i, name := range names {
				record[i] = settle.Message{To: good, Body: []byte(name)}
			}
			c.breakIt(&record[9])
			tx, err := db.SQL().BeginTx(t.Context(), nil)
			require.NoError(t, err)
			require.NoError(t, box.Record(t.Context(), sqlite.Tx(tx), record...))
			require.NoError(t, tx.Commit())

			ctx, cancel := context.WithCancel(context.Background())
			relayed := make(chan error, 1)
			go func() {
				relayed <- (&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: &Publisher{Broker: b}}).Run(ctx)
			}()
			defer func() { cancel(); assert.NoError(t, receive(t, relayed)) }()
			want := outbox.Counts{Waiting: 19, SetAside: 1}
			await(t, "the relay did not dead-letter exactly one record", func() bool {
				counts, err := box.Count(t.Context())
				return err == nil && counts == want
			})
			others := slices.Delete(names, 9, 10)
			await(t, "the other records did not arrive", func() bool { return got.ackedOf(others) == len(others) })
			for _, name := range others {
				assert.LessOrEqual(t, len(got.attemptsOf(name)), 2, name)
			}
			aside, _, err := deadletter.List(t.Context(), box.DeadLetters(), deadletter.Query{})
			require.NoError(t, err)
			require.Len(t, aside, 1)
			assert.Contains(t, aside[0].Cause, c.reason)
			assert.Zero(t, logged.count("is away"))
		})
	}
}
