package settleui_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
)

// withDeadLetters returns a database with n dead letters, whose IDs start at 1, and a visitor of its UI.
func withDeadLetters(t *testing.T, n int) (*database, *visitor) {
	d := newDatabase(t)
	d.publish(n, settle.Message{To: "emails.dead"})
	return d, d.standalone(settleui.Options{})
}

func TestDelete_RejectsAddressThatWouldSelectEverything(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		d, v := withDeadLetters(t, 2)
		for _, selection := range [][]string{{"letter", ""}, {"id", " "}, {"type", ""}, {"key", ""}, {"text", ""}, {"job", "1"}, {"pick", "1"}} {
			assert.Equal(t, http.StatusBadRequest, v.post(d.at(selection...), "do", "delete").code, selection)
		}
		assert.Equal(t, 2, d.count(sqlq.JobDead))
	})
}

func TestConfirmation_RejectsTooManyTickedLetters(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		d, v := withDeadLetters(t, 1002)
		page := []string{"ask", "delete"}
		for id := 1; id <= 1001; id++ {
			page = append(page, "pick", fmt.Sprint(id))
		}
		assert.Equal(t, http.StatusBadRequest, v.open(d.at(page...)).code)
	})
}

// An outdated filter must never be ignored, because the action would then apply to more than the user saw.
func TestOutdatedAddress_ChangesNothing(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		d, v := withDeadLetters(t, 2)
		for _, address := range []string{
			d.at("reason", "timeout"),
			d.at("state", "dead", "reason", ""),
			d.at("state", "dead", "schedule", "a", "cause", "this-filter-needs-a-newer-release"),
			d.at("state", "dead", "stored-schedule", "a", "cause", "this-filter-needs-a-newer-release") + "&cause=0123456789",
		} {
			for _, page := range []view{v.open(address), v.open(address + "&ask=delete"), v.post(address, "do", "delete")} {
				assert.Equal(t, http.StatusBadRequest, page.code, address)
			}
		}
		assert.Equal(t, http.StatusBadRequest, v.post(d.at("state", "dead"), "do", "delete filtered").code)
		assert.Len(t, v.open(d.at("state", "dead")).ids(), 2)
	})
}

func TestDelete_SparesAndReportsLettersThatFailedAgain(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		d, v := withDeadLetters(t, 2)
		confirmation := v.post(d.at(), "ask", "delete", "all", "on")
		letter := v.open(d.at("letter", "2"))
		_, err := d.SQL().Exec("UPDATE jobs SET retry_after = retry_after + 1000000 WHERE id = 2")
		require.NoError(t, err)

		report := confirmation.confirm()
		assert.Contains(t, report, "1 dead letter deleted")
		assert.Contains(t, report, "1 dead letter could not be deleted")
		assert.Contains(t, letter.confirm(), "1 dead letter could not be redriven")
		assert.Equal(t, 1, d.count(sqlq.JobDead))
	})
}
