package main

import (
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/control"
)

func TestUI_ListsRedrivesEditsAndDeletesDeadLettersOnEveryBroker(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachBroker(t, func(t *testing.T, flags []string, queue string, q source) {
		seedDeadLetters(t, q, queue+deadSuffix, "order 10031: timeout", "order 10032: timeout", "bad address", "card declined", "out of stock")
		ui, stop := newUIOperator(t, slices.Concat(connectionFlags(flags), []string{control.NameOf(q)})...)
		defer stop()
		letters := "?source=" + url.QueryEscape(q.Name())
		openLetter := func(cause string) operatorPage {
			return ui.open(ui.awaitText(letters, cause).find(`(?s)</span> ` + regexp.QuoteMeta(cause) + `</h2>.*?href="([^"]*letter=[^"]*)"`))
		}
		bodiesIn := func(args ...string) (bodies []string) {
			for _, m := range decodeAll[letter](t, mustCall(t, slices.Concat(flags, args)...)) {
				bodies = append(bodies, *m.Body)
			}
			return bodies
		}

		list := ui.awaitText(letters, "2 order …: timeout", "1 bad address", "1 card declined", "1 out of stock")
		timeouts := list.find(`(?s)timeout</h2>\s*<form method="post" action="([^"]*)"`)
		asked := ui.post(timeouts, "all=on&ask=send+back")
		assert.Contains(t, asked.text(), "Redrive 2 dead letters?")
		assert.Contains(t, asked.press("do", "send back", "").text(), "2 dead letters redriven")

		editor := ui.open(openLetter("bad address").find(`href="([^"]*)">Edit and redrive`))
		assert.Contains(t, editor.press("do", "edit", "body=good+address").text(), "redriven")

		declined := openLetter("card declined")
		assert.Contains(t, declined.text(), "tenant eu")
		assert.Contains(t, declined.press("do", "delete", "").text(), "1 dead letter deleted")

		ui.await(letters, func(p operatorPage) bool {
			return strings.Contains(p.text(), "1 out of stock") && strings.Count(p.html, `class="panel reason"`) == 1
		})
		assert.Equal(t, []string{"out of stock"}, bodiesIn("dead", "list", "-each", "-json", queue+deadSuffix))
		waiting := bodiesIn("tail", "-json", queue)
		if q.Place().Broker == kindKafka { // the topic still has the five finished records
			waiting = waiting[min(5, len(waiting)):]
		}
		assert.ElementsMatch(t, []string{"order 10031: timeout", "order 10032: timeout", "good address"}, waiting)
	})
}
