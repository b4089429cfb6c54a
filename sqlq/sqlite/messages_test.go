package sqlite

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestSingleMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.Messages(t, func(t testing.TB) *engine.Database { return openFile(t, Options{}).Database() }, sqlq.Lease{}, sqlq.AdvisoryLock{})
}
