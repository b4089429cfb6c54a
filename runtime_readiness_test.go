package settle

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/ops/symptom"
)

func TestReady_ToleratesHousekeepingThatHasWorked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reports := make(chan func(error), 1)
		rt := &Runtime{}
		rt.Add(serviceFunc(func(ctx context.Context, report func(error)) error {
			reports <- report
			<-ctx.Done()
			return nil
		}))
		r := start(t, rt)
		report := <-reports
		tolerated := symptom.Tolerate(errTest)
		report(tolerated)
		assert.ErrorIs(t, rt.Ready(), errTest, "it has never worked")

		report(nil)
		report(tolerated)
		<-time.After(4 * time.Minute)
		assert.NoError(t, rt.Ready())
		assert.ErrorIs(t, rt.Services()[0].Err, errTest)
		require.Len(t, rt.Symptoms(), 1)
		assert.ErrorIs(t, rt.Symptoms()[0].Err, errTest)

		report(fmt.Errorf("a custom service: %w", tolerated))
		<-time.After(29 * time.Second)
		assert.NoError(t, rt.Ready(), "another failure gets its own 30 s")
		<-time.After(2 * time.Second)
		assert.ErrorIs(t, rt.Ready(), errTest)
		require.NoError(t, r.stop())
	})
}
