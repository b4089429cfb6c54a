package consume

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// A renewal has committed its token, but has not yet recorded it in the row.
func TestUntriedToken_WaitsForARunningRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(core)
		w := &s.inFlight
		r := &row{sess: s, id: int64(1), token: int64(10)}
		w.add([]*row{r}, 0)
		w.due(0)
		go func() {
			synctest.Wait()
			(&lease{s: &session{settler: &settler{core: s}}}).renewedRows([]*row{r}, []bool{true}, []error{nil}, []any{int64(20)}, 0)
		}()
		tried := []any{schema.MapKey(int64(10))}
		token, err := w.untriedToken(t.Context(), r, tried)
		assert.NoError(t, err)
		assert.Equal(t, int64(20), token)
		_, err = w.untriedToken(t.Context(), r, append(tried, schema.MapKey(token)))
		assert.ErrorIs(t, err, settle.ErrLeaseLost)
	})
}
