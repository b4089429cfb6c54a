package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

func TestPlans_IsolateOnlyServersThatAPackageCanUse(t *testing.T) {
	t.Chdir(repository)
	all, err := makePlans([]string{"./sqlq/postgres", "./pulsar", "./internal/util/backoff"})
	require.NoError(t, err)
	assert.Contains(t, all.of("sqlq/postgres"), services.Postgres)
	assert.Contains(t, all.of("pulsar"), services.Pulsar)
	assert.Empty(t, all.of("internal/util/backoff"))
}

func TestReport_PrintsOneWarningForEachServer(t *testing.T) {
	var out strings.Builder
	r := report{out: &out}
	require.NoError(t, r.read(strings.NewReader(events(
		t,
		output("", warningPrefix+"mysql: first: cause\n"),
		output("", warningPrefix+"mysql: second\n"),
		event{"pass", "p", "", "", 0},
	))))
	assert.True(t, r.finish())
	assert.Equal(t, "warning: mysql: first: cause (1 of 2)\n0 passed, 0 failed, 0 skipped\n", out.String())
}
