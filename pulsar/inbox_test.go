package pulsar

import (
	"context"
	"database/sql"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// With package inbox, each message changes the database once. The test covers messages that are
// published twice with one ID, and retried messages without a publisher's ID.
func TestInbox_AppliesEachMessageOnce(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	b := v.broker()
	topic := v.topic(0, subscriptionName)
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "effects.db"), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	_, err = db.SQL().ExecContext(t.Context(), "CREATE TABLE effects (body TEXT)")
	require.NoError(t, err)

	const n = 20
	p := &Publisher{Broker: b, Topic: topic}
	for range 2 {
		for _, name := range numbered(n) {
			require.NoError(t, p.Publish(t.Context(), settle.Message{ID: "id " + name, Body: []byte("twice " + name)}))
		}
	}
	publish(t, p, numbered(n)...)

	skipped := make(chan string, 3*n)
	box := inbox.New(db, inbox.Options{Consumer: "effects", Skipped: func(d *settle.Delivery) { skipped <- d.ID }, Logger: quiet})
	require.NoError(t, box.CreateTable(t.Context()))
	rt := &settle.Runtime{Logger: quiet}
	box.Handle(rt, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		if _, err := tx.ExecContext(ctx, "INSERT INTO effects VALUES (?)", string(d.Body)); err != nil || d.Attempt == 1 {
			return settle.Retry(err)
		}
		return settle.Ack()
	}, settle.Options{Workers: 4, MaxAttempts: 5, DeadLetter: topic + "-dead", Timeout: time.Minute})
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- rt.Run(ctx) }()
	defer func() { stop(); assert.NoError(t, receive(t, ended)) }()

	count := func(of string) (found int) {
		require.NoError(t, db.SQL().QueryRowContext(t.Context(), "SELECT count("+of+") FROM effects").Scan(&found))
		return found
	}
	await(t, "not every message was applied, or not every duplicate was skipped", func() bool { return count("*") >= 2*n && len(skipped) == n })
	assert.Equal(t, 2*n, count("*"))
	assert.Equal(t, 2*n, count("DISTINCT body"))
}
