package settleui_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
)

func TestAllJobs_NarrowsToAPatternOfQueues(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publishToTenants(12, settle.Message{})
		d.publishToTenants(12, settle.Message{To: ".dead"})
		d.publish(1, settle.Message{})
		v := d.standalone(d.withTenants(12))

		for _, pattern := range []string{"tenant-01*", "jobs/tenant-01*", "*-01*"} {
			page := v.open(inTable("state", "ready", "queues", pattern))
			assert.Equal(t, []string{"12", "11"}, page.ids(), pattern)
			assert.Contains(t, page.text(), "Ready 2 Scheduled 0 Retrying 0 Running 0 Completed 0 Dead 2", pattern)
			assert.Equal(t, []string{"24", "23"}, page.follow("Dead").ids(), pattern)
		}
		assert.Len(t, v.open(inTable("state", "dead", "queues", "*.dead")).ids(), 12)
		for _, pattern := range []string{"tenant", "tenant-0__", "tenant-%", "TENANT-*"} {
			assert.Empty(t, v.open(inTable("state", "ready", "queues", pattern)).ids(), pattern)
		}
		asked := v.post(inTable("state", "ready", "queues", "tenant-01*"), "ask", "cancel", "all", "on")
		assert.Contains(t, asked.text(), "Queues: tenant-010: 1 tenant-011: 1")
		assert.Contains(t, asked.confirm(), "2 jobs cancelled")
		assert.Contains(t, d.log.String(), "queues=tenant-01*")
		assert.Equal(t, http.StatusBadRequest, v.open(d.at("state", "ready", "queues", "x", "ask", "cancel")).code)
	})
}

func TestAllJobs_GroupsRetriesAndDeadLettersByCause(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publishToTenants(7, settle.Message{Type: "pay", Delay: time.Hour})
		d.publishToTenants(3, settle.Message{Type: "mail", To: ".dead"})
		_, err := d.SQL().Exec("UPDATE jobs SET attempt = 2, cause = 'order ' || (48100 + id) || IIF(id IN (1, 10), ': <b>gone</b>', ': timeout')")
		require.NoError(t, err)
		v := d.standalone(settleui.Options{})

		page := v.open(inTable("state", "dead")).follow("By cause")
		assert.Contains(t, page.text(), "6 2 order …: timeout tenant-000 tenant-001 tenant-002 tenant-003 tenant-004 and 2 more pay mail")
		assert.Contains(t, page.html, "order …: &lt;b&gt;gone&lt;/b&gt;")
		assert.Equal(t, []string{"7", "6", "5", "4", "3", "2"}, page.follow("6").ids())
		assert.Equal(t, []string{"9", "8"}, page.follow("2").ids())

		narrowed := v.open(inTable("state", "retrying", "queues", "*-006")).follow("By cause")
		assert.Contains(t, narrowed.text(), "1 0 order 48107: timeout")
		assert.Equal(t, []string{"7"}, narrowed.follow("1").ids())
	})
}
