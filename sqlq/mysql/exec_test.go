package mysql

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// The context ends between the scan of a row and the conversion of its values.
func TestRows_ReportCancellationAfterScan(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := openFresh(t, services.MySQL, Options{})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	found, err := db.SQL().QueryContext(ctx, "SELECT 'a', 'b'")
	require.NoError(t, err)
	defer found.Close()
	require.True(t, found.Next())
	cancel()
	require.Eventually(t, func() bool {
		_, err := found.Columns()
		return err != nil
	}, deadline, time.Millisecond)
	require.ErrorIs(t, found.Err(), context.Canceled)

	r := &rows{Rows: found}
	for column := range 2 {
		_, err := r.typeOf(column)
		require.ErrorIs(t, err, context.Canceled)
	}
}
