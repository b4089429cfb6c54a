package control

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestShare_FailsInEveryProcessOnceTheListIsTooOld(t *testing.T) {
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		builds := func() (any, error) { return []string{"growing"}, nil }
		fails := func() (any, error) { return nil, assert.AnError }
		afterAnotherHasFailed := func() ([]byte, error) {
			_, err := f.ctl.ShareProblems(t.Context(), "id", fails)
			require.ErrorIs(t, err, assert.AnError)
			return f.ctl.ShareProblems(t.Context(), "id", builds)
		}
		_, err := f.ctl.ShareProblems(t.Context(), "id", builds)
		require.NoError(t, err)

		f.advance(2 * rebuildAfter)
		list, err := afterAnotherHasFailed()
		require.NoError(t, err)
		assert.JSONEq(t, `["growing"]`, string(list))

		f.advance(keepProblems)
		_, err = afterAnotherHasFailed()
		assert.ErrorContains(t, err, "no recent list")
	})
}
