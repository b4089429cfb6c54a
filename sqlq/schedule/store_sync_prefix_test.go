package schedule

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestStoreSync_RejectsDeletingANameThatContinuesItsPrefix(t *testing.T) {
	eachStore(t, func(t *testing.T, p *storeProcess) {
		list := func(names ...string) (all []Stored) {
			for _, name := range names {
				all = append(all, Stored{Name: name, When: Every(time.Hour), Job: storedReport.Template(name)})
			}
			return all
		}
		stored := func() (names []string) {
			all, _, err := p.List(t.Context(), "", "", 0)
			require.NoError(t, err)
			for _, s := range all {
				names = append(names, s.Name)
			}
			return names
		}
		all := []string{"ann", "anna", "josé", "josée", "user/1", "user/1/daily", "user/10/daily"}
		require.NoError(t, p.Sync(t.Context(), "", list(all...)))
		for prefix, other := range map[string]string{"user/1": "user/10/daily", "ann": "anna", "josé": "josée", "jos": "josé"} {
			tx, in := p.begin()
			inTx := in.Sync(t.Context(), prefix, list(prefix+"/new"))
			require.NoError(t, tx.Commit())
			for _, err := range []error{inTx, p.Sync(t.Context(), prefix, nil)} {
				assert.ErrorContains(t, err, `would delete "`+other+`"`)
				assert.True(t, settle.IsPermanent(err))
			}
			require.Equal(t, all, stored())
			require.Equal(t, len(all), sqltest.One[int](t, p.db.Database(), "SELECT count(*) FROM stored_schedules"), "no placeholder stays")
		}

		require.NoError(t, p.Sync(t.Context(), "user/1", list("user/10/daily")), "it deletes only whole words")
		require.NoError(t, p.Sync(t.Context(), "user/", nil))
		assert.Equal(t, all[:4], stored())
		require.NoError(t, p.Sync(t.Context(), "", nil))
		assert.Empty(t, stored())
	})
}
