package manyqueues

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/control"
)

// runWeighted enqueues n jobs for each tenant in sequence, and runs apps with their own pools and the weights 6, 3 and 1.
func (x *tenants) runWeighted(processes, n int, tenants ...string) {
	var apps []*app.Base
	for i := range processes {
		a, queue, _ := x.open(8, control.ByKey, app.FairWeights(map[string]int{"critical": 6}), app.FairWeights(map[string]int{"default": 3}))
		apps = append(apps, a)
		if i == 0 {
			for _, tenant := range tenants {
				x.enqueue(queue, tenant, n)
			}
		}
	}
	for _, a := range apps {
		x.run(a, time.Millisecond)
	}
}

// assertShares checks the percentage of the starts that each tenant has, to within a tenth.
func assertShares(t *testing.T, started []tenantJob, percent map[string]int) {
	t.Helper()
	for tenant, want := range percent {
		got := len(numbersOf(tenant, started))
		t.Logf("%s has %d of %d starts", tenant, got, len(started))
		assert.InEpsilon(t, want*len(started)/100, got, 0.1, tenant)
	}
}

func TestFairWeights_SetTheSharesOfTheStarts(t *testing.T) {
	t.Parallel()
	for _, processes := range []int{1, 3} {
		t.Run(fmt.Sprint(processes, " processes"), func(t *testing.T) {
			services.Extended(t)
			onEachDatabase(t, func(t *testing.T, x *tenants) {
				const starts = 1500
				x.runWeighted(processes, 1100, "low", "default", "critical")
				assertShares(t, x.await(atLeast(starts))[:starts], map[string]int{"critical": 60, "default": 30, "low": 10})
			})
		})
	}
}

func TestFairWeights_GiveAnIdleShareToTheOthers(t *testing.T) {
	t.Parallel()
	onEachDatabase(t, func(t *testing.T, x *tenants) {
		const starts = 400
		x.runWeighted(1, starts, "low", "default")
		assertShares(t, x.await(atLeast(starts))[:starts], map[string]int{"default": 75, "low": 25})
	})
}
