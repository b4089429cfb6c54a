package batch

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq/internal/admin"
)

// A process may have listed the members of a cancelled batch before their parent revived them in another one.
func TestCancel_SparesJobsThatHaveLeftTheBatch(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		old, current := f.closed("a"), f.closed("b", "c", "d")
		members, _, err := current.Members(ctx, MemberQuery{})
		require.NoError(t, err)
		require.Len(t, members, 3)
		for _, ids := range [][]string{{members[0].ID}, {members[1].ID, members[2].ID}} {
			result, err := admin.Of(f.jobs).CancelMembers(ctx, old.id, ids)
			require.NoError(t, err)
			assert.Zero(t, result.Done)
			result, err = admin.Of(f.jobs).CancelMembers(ctx, current.id, ids)
			require.NoError(t, err)
			assert.Equal(t, len(ids), result.Done)
		}
	})
}
