package settleui_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
)

func TestCounts_CachedOnesShowTheirAge(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(3000, settle.Message{})
		v := d.standalone(settleui.Options{Control: newControl(d)})
		v.open("")
		time.Sleep(2 * time.Second)
		d.publish(7, settle.Message{})

		overview := v.open("").text()
		assert.Contains(t, overview, "counts from 2 s ago 3,000 ready")
		assert.Contains(t, overview, "No live worker reports this queue, and its backlog is 3000.")
		assert.Contains(t, v.open(d.at("state", "ready")).text(), "Counts from 2 s ago.")
		assert.Contains(t, v.open("?view=history").text(), "Backlog, counted 2 s ago 3,000")
		assert.Contains(t, v.open(d.at("state", "ready", "ask", "cancel")).text(), "Cancel 3,007 ready jobs")
	})
}
