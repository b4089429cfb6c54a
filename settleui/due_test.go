package settleui_test

import (
	"fmt"
	"html"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
)

// addFailed adds n jobs whose first attempt has failed. Without a delay, they are due.
func (d *database) addFailed(n int, m settle.Message, cause string) {
	d.publish(n, m)
	_, err := d.SQL().Exec("UPDATE jobs SET attempt = 2, cause = NULLIF(?, '') WHERE id > (SELECT MAX(id) FROM jobs) - ?", cause, n)
	require.NoError(d.t, err)
}

// inEachScope runs a test on the pages of one queue, and on those of all queues.
func inEachScope(t *testing.T, test func(t *testing.T, d *database, at func(...string) string)) {
	t.Run("one queue", func(t *testing.T) { inBubble(t, func(t *testing.T, d *database) { test(t, d, d.at) }) })
	t.Run("all queues", func(t *testing.T) { inBubble(t, func(t *testing.T, d *database) { test(t, d, inTable) }) })
}

// rowOf opens the list of the row that has a cause and a count.
func rowOf(causes view, cause, count string) view {
	if strings.Contains(causes.address, "source=table+") {
		return causes.follow(count)
	}
	return causes.follow(cause)
}

func TestCauses_LeadToFailedJobsInEitherState(t *testing.T) {
	for _, n := range []struct{ retrying, due int }{{0, 3}, {50, 2}, {30, 30}, {700, 600}} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			inEachScope(t, func(t *testing.T, d *database, at func(...string) string) {
				d.publish(4, settle.Message{})
				d.addFailed(1, settle.Message{}, "timeout")
				d.addFailed(n.due, settle.Message{}, "declined")
				d.addFailed(n.retrying, settle.Message{Delay: time.Minute}, "declined")
				total := strings.Replace(fmt.Sprint(n.retrying+n.due), "1300", "1,300", 1)
				v := d.standalone(settleui.Options{})
				causes := v.open(at("state", "ready")).follow("By cause")
				assert.Regexp(t, total+` (0 )?declined`, causes.text())

				list := rowOf(causes, "declined", total)
				ids := list.ids()
				for page := list; strings.Contains(page.html, "Next page"); ids = append(ids, page.ids()...) {
					page = page.follow("Next page")
				}
				assert.Len(t, slices.Compact(slices.Sorted(slices.Values(ids))), n.retrying+n.due)
				assert.Len(t, ids, n.retrying+n.due)
				assert.Contains(t, v.post(list.address, "ask", "cancel", "pick", "6").text(), "Cancel 1 retrying job")

				asked := v.post(list.address, "ask", "cancel", "all", "on")
				assert.Contains(t, asked.text(), "Cause: declined")
				time.Sleep(time.Minute) // the others become due too
				assert.Contains(t, asked.confirm(), total+" jobs cancelled")
				assert.Equal(t, 5, d.count(sqlq.JobReady))
			})
		})
	}
}

func TestCauses_TellAFailureWithoutACauseFromANewJob(t *testing.T) {
	inEachScope(t, func(t *testing.T, d *database, at func(...string) string) {
		d.addFailed(2, settle.Message{}, "")
		d.publish(4, settle.Message{})
		v := d.standalone(settleui.Options{})
		list := rowOf(v.open(at("state", "retrying", "view", "causes")), "No cause recorded", "2")
		assert.ElementsMatch(t, []string{"1", "2"}, list.ids())
		assert.ElementsMatch(t, []string{"1", "2"}, list.follow("Ready").ids())
		assert.Contains(t, v.post(list.address, "ask", "run", "all", "on").confirm(), "2 jobs set to run now")
	})
}

func TestCauses_SayThatACountIsIncomplete(t *testing.T) {
	inEachScope(t, func(t *testing.T, d *database, at func(...string) string) {
		d.addFailed(10_001, settle.Message{}, "declined")
		assert.Regexp(t, `Only the (first|newest) 10,000 jobs`, d.standalone(settleui.Options{}).open(at("state", "retrying", "view", "causes")).text())
	})
}

func TestDeadLetters_KeepTheirFiltersByCause(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		for _, tenant := range []string{"t1", "t2"} {
			m := settle.Message{To: "emails.dead", Body: fmt.Appendf(nil, `{"note":"%0600d","tenant":%q}`, 0, tenant)}
			d.addFailed(2, m, "bounced")
			d.addFailed(11, m, "timeout")
		}
		v := d.standalone(settleui.Options{})
		causes := v.open(d.at("state", "dead", "argument", "tenant=t1")).follow("By cause")
		assert.Contains(t, causes.text(), "Argument tenant=t1")
		assert.Contains(t, causes.text(), "11 timeout Redrive 11")
		assert.NotContains(t, causes.text(), "Redrive all 26")
		assert.Len(t, causes.follow("List").ids(), 13)

		one := causes.follow("Show all with this cause")
		assert.Len(t, one.follow("List").ids(), 11)
		assert.Contains(t, one.follow("All causes").text(), "2 bounced")
		asked := v.post(html.UnescapeString(postForm.FindStringSubmatch(causes.html)[1]), "ask", "delete", "all", "on")
		assert.Contains(t, asked.text(), "Delete 13 dead letters? Argument: tenant=t1")
	})
}
