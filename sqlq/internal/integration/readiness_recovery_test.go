package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// The first call of Batches starts the service again, at any time in the life of a process.
func TestBatchService_OutlastsARejectedLogin(t *testing.T) {
	onSites(t, []string{sqltest.Postgres}, func(t *testing.T, s *site) {
		a := s.newApp(app.Config{})
		emails := a.Queue("emails", 1)
		s.run(a)
		s.denied.Store(true)
		a.Batches(emails)
		time.Sleep(5 * time.Second)
		s.denied.Store(false)
		s.closeBatch(a)
		time.Sleep(pastGrace)
		assert.Equal(t, 1, s.count("jobs_batches WHERE finished_at IS NOT NULL"))
		assert.NoError(t, a.Runtime.Ready())
	})
}
