package settleui_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
)

func TestWaiting_KeepsJobsThatMoveBetweenStatesSelected(t *testing.T) {
	for _, n := range []int{2, 420} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			inEachScope(t, func(t *testing.T, d *database, at func(...string) string) {
				d.publish(n, settle.Message{Key: "acme"})
				d.publish(n, settle.Message{Key: "acme", Delay: time.Minute})
				d.addFailed(n, settle.Message{Key: "acme", Delay: time.Minute}, "declined")
				d.publish(1, settle.Message{Key: "globex"})
				plain := func(text string) string { return strings.ReplaceAll(text, ",", "") }
				v := d.standalone(settleui.Options{})
				ready := v.open(at("state", "ready", "key", "acme"))
				assert.Contains(t, plain(ready.text()), fmt.Sprint("Waiting ", 3*n+1, " Ready"))

				asked := v.post(ready.follow("Waiting").address, "ask", "cancel", "all", "on")
				title := fmt.Sprint("Cancel ", 3*n, " waiting jobs")
				assert.Contains(t, plain(asked.text()), title)
				assert.Contains(t, plain(v.post(ready.address, "ask", "cancel", "all", "on").follow("Select all waiting jobs").text()), title)

				time.Sleep(time.Minute)
				require.NoError(t, d.emails.Reschedule(t.Context(), "1", time.Hour))
				d.publish(1, settle.Message{Key: "acme"})
				assert.Contains(t, plain(asked.confirm()), fmt.Sprint(3*n, " jobs cancelled"))
				assert.Equal(t, 2, d.count(sqlq.JobWaiting))
			})
		})
	}
}
