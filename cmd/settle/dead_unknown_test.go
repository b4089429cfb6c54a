package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
)

func TestReportDead_SeparatesUnknownResultsFromFailures(t *testing.T) {
	c := change{action.Change{Kind: action.Redrive}, "", "redriven", deadLetters}
	r := action.Result{Done: 3, Unknown: 1, Unknowns: []action.Refusal{{ID: "0:7", Err: settle.ErrUnconfirmed}}}
	var out, errs strings.Builder
	s := &shell{out: &out, errs: &errs}
	assert.NoError(t, s.reportDead("orders.dead", c, r, nil, true))
	assert.Equal(t, "3 dead letters redriven, 1 unknown\n", out.String())
	assert.Contains(t, errs.String(), "dead letter 0:7: result unknown")
	assert.Contains(t, errs.String(), "can run them twice")

	out.Reset()
	s.json = true
	assert.NoError(t, s.reportDead("orders.dead", c, r, nil, true))
	assert.JSONEq(t, `{"done":3,"refused":0,"refusals":[],"unknown":1,
		"unknowns":[{"letter":"0:7","why":"settle: the message was not confirmed"}]}`, out.String())
}
