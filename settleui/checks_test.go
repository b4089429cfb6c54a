package settleui_test

import (
	"context"
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

var errLossy = fmt.Errorf("%w: the server is lossy; change its policy, or set Filter.AllowLoss", deadletter.ErrMayLoseData)

// lossySource is a source whose dead letters need Filter.AllowLoss for a redrive, and optionally for a
// read.
type lossySource struct {
	*settlemem.Queue
	reads bool
}

func (s lossySource) DeadLetters(name string) deadletter.Queue {
	return lossyLetters{s.Queue.DeadLetters(name), s.reads}
}

type lossyLetters struct {
	deadletter.Queue
	reads bool
}

func (lossyLetters) CanEdit() bool { return true }

func (q lossyLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	switch {
	case query.AllowLoss:
		return q.Queue.Walk(ctx, query, visit)
	case q.reads:
		return errLossy
	}
	return q.Queue.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action {
		action := visit(l)
		if action == deadletter.ActionRedrive {
			query.Tell(l, errLossy)
			return deadletter.ActionKeep
		}
		if action == deadletter.ActionKeep && query.OnRisk != nil {
			query.OnRisk(l, errLossy)
		}
		return action
	})
}

// serveLossy serves a lossySource with one dead letter, whose ID is 1.
func serveLossy(t *testing.T, reads bool) (*visitor, *settlemem.Broker) {
	broker := new(settlemem.Broker)
	require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), settle.Message{
		Body: []byte("order"), Headers: settle.Headers{settle.HeaderDeadSource: orders},
	}))
	s := idle(t, lossySource{broker.Queue("orders"), reads}, "orders.dead", settleui.Options{})
	return &visitor{t: t, page: s.page}, broker
}

func TestDeadLetters_NoPageOverridesLossCheck(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		v, _ := serveLossy(t, true)
		for _, page := range [][]string{
			{},
			{"state", "dead"},
			{"state", "dead", "text", "order"},
			{"letter", "1"},
			{"letter", "1", "edit", ""},
			{"letter", "1", "body", ""},
			{"ask", "delete"},
			{"ask", "send back"},
		} {
			shown := v.open(dead(append(page, "allow-loss", "on")...))
			assert.Equal(t, http.StatusConflict, shown.code, page)
			assert.Contains(t, shown.text(), "change its policy, or use the settle command with -allow-loss", page)
		}
		assert.Equal(t, http.StatusOK, v.open("").code)
	})
}

func TestRedrive_ConfirmationOffersLossOverride(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		const warning = `change its policy, or tick "Allow data loss"`
		for name, open := range map[string]func(*visitor) view{
			"all":    func(v *visitor) view { return v.post(dead(), "ask", "send back", "all", "on") },
			"letter": func(v *visitor) view { return v.open(dead("letter", "1")).follow("Redrive…") },
			"editor": func(v *visitor) view { return v.open(dead("letter", "1")).follow("Edit and redrive") },
		} {
			v, broker := serveLossy(t, false)
			page := open(v)
			assert.Contains(t, page.text(), warning, name)
			assert.Contains(t, page.html, `name="allow-loss" required`, name)

			assert.Contains(t, page.confirm("body", "order"), warning, name)
			assert.Zero(t, broker.Queue("orders").Len(), name)

			assert.Contains(t, page.confirm("body", "order", "allow-loss", "on"), "1 dead letter redriven", name)
			assert.Equal(t, 1, broker.Queue("orders").Len(), name)
		}
		v, _ := serveLossy(t, false)
		assert.NotContains(t, v.post(dead(), "ask", "delete", "all", "on").html, "allow-loss")
	})
}
