package mysql

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestRetention_DeletesOnlyOldFinishedRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.Retention(t, &openFresh(t, s, Options{}).db)
	})
}
