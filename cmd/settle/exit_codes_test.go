package main

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq"
)

func TestExitCodes_MatchTheManual(t *testing.T) {
	forgetOrigins(t, newQueueFile(t, sqlq.Standard("jobs", "orders"), "failed", "timeout"))
	assert.Equal(t, 0, call(t, "", "depth", "failed").code)
	declined := &shell{in: strings.NewReader("n\n"), out: io.Discard, errs: io.Discard, interactive: true}
	assert.Equal(t, 1, declined.run(t.Context(), []string{"settle", "dead", "delete", "-all", "failed"}))
	assert.Equal(t, 2, call(t, "", "depth").code)
	assert.Equal(t, 2, call(t, "", "depth", "-table", "absent", "orders").code)
	assert.Equal(t, 3, call(t, "", "dead", "redrive", "-all", "failed").code)
	assert.Equal(t, 4, call(t, "", "dead", "show", "failed", "99").code)
	ctx, interrupt := context.WithCancel(t.Context())
	interrupt()
	assert.Equal(t, 130, declined.run(ctx, []string{"settle", "dead", "list", "failed"}))
}
