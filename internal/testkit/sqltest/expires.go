package sqltest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Expires tests message expiry beyond the conformance suite. Publishing an expiring message must
// fail until the table has an expires_at column, which is added with columnType. Dead-lettering
// must clear the expiry.
func Expires(t *testing.T, db *engine.Database, columnType string) {
	standard := sqlq.Standard("jobs", "main")
	before := standard
	before.ExpiresAt = ""
	old := Create(t, db, before)
	late := settle.Message{Expires: time.Hour}
	require.ErrorContains(t, old.Publish(t.Context(), late), "set Table.ExpiresAt")

	q := Create(t, db, standard)
	err := q.Publish(t.Context(), late, settle.Message{})
	var some *settle.PublishError
	require.ErrorAs(t, err, &some)
	require.Len(t, some.Failed, 1, "only the expiring message should fail")
	assert.True(t, settle.IsPermanent(err))
	assert.ErrorContains(t, err, `no column "expires_at"`)
	require.Error(t, q.Publish(t.Context(), settle.Message{Expires: time.Second, Delay: time.Minute}), "the message would expire before it is due")

	Exec(t, db, "ALTER TABLE jobs ADD COLUMN expires_at "+columnType)
	require.NoError(t, q.Publish(t.Context(), late, late), "the existing queue should detect the new column")
	c := Open(t, q, settle.Registration{MaxAttempts: 3, DeadLetter: "main.dead"})
	all := Receive(t, c, 3)
	assert.True(t, all[0].Expires.IsZero(), "the message was published without an expiry")
	assert.WithinDuration(t, time.Now().Add(time.Hour), all[1].Expires, time.Minute)
	require.NoError(t, Settle(c, all[1], DeadLetter))
	assert.Equal(t, 1, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main.dead' AND expires_at IS NULL"), "a dead letter does not expire")
	assert.Equal(t, 1, One[int](t, db, "SELECT count(*) FROM jobs WHERE expires_at IS NOT NULL"))
}
