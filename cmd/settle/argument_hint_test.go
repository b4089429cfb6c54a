package main

import (
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

func TestArgument_SuggestsSimilarPaths(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	for _, to := range []string{"orders", "orders.dead"} {
		s.addFailed(settle.Message{To: to, Body: []byte(`{"order":10444,"tags":["vip"]}`)}, "declined")
	}
	ui := s.standaloneUI()
	for typed, meant := range map[string]string{"Order=10444": "order=10444", "tags=vip": "tags[0]=vip"} {
		for _, command := range []string{"jobs list", "jobs list -json", "jobs causes", "dead list -queue orders", "dead list -each -queue orders"} {
			none := s.run(command + " -argument " + typed)
			assert.Empty(t, none.out, command)
			assert.Contains(t, none.errs, "try -argument "+shellQuote(meant), command)
			assert.NotContains(t, s.run(command+" -argument "+meant).errs, "another path", command)
		}
		for _, list := range []string{"view=search", s.sourceOf("orders") + "&state=ready", s.sourceOf("orders") + "&state=dead", "source=table+jobs&state=ready", "source=table+jobs&state=dead"} {
			none := visit(ui, "", list+"&argument="+url.QueryEscape(typed))
			assert.Contains(t, none.text(), "Try "+meant, list)
			assert.Contains(t, none.html, "argument="+url.QueryEscape(meant), list)
			assert.NotContains(t, visit(ui, "", list+"&argument="+url.QueryEscape(meant)).text(), "another path", list)
		}
	}
}
