package batch

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
)

// Such a job would fail at every finish, even after a cancellation.
func TestCreate_RejectsACompletionJobThatTheTableCannotStore(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		f.sql("ALTER TABLE jobs ALTER payload TYPE varchar(20) USING ''")
		table := f.Table()
		table.Key = ""
		table.ExpiresAt = ""
		batches := New(engine.NewQueue(f.db, table), Options{})
		for want, option := range map[string]Option{
			`"payload"`: OnFinish(done, strings.Repeat("x", 20)),
			"Key":       OnFinish(done, "", job.Key("k")),
			"ExpiresAt": OnFinish(done, "", job.Expires(time.Hour)),
		} {
			_, err := batches.Create(t.Context(), option)
			assert.ErrorContains(t, err, want)
		}
		_, err := batches.Create(t.Context(), OnFinish(done, "short"))
		assert.NoError(t, err)
	}, sqltest.Postgres)
}
