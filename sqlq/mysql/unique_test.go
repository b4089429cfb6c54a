package mysql

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestUniqueWhileWaiting_MissesNoChange(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.UniqueWhileWaiting(t, &openFresh(t, s, Options{}).db)
	})
}

func TestUniqueKey_OrdersItsMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.UniqueOrder(t, &openFresh(t, s, Options{}).db)
	})
}
