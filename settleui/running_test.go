package settleui_test

import (
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

func TestRunningJobs_ShowForHowLongAndWhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDatabase(t)
		d.emails = d.Queue(sqlq.Jobs("recorded", "emails"))
		require.NoError(t, d.emails.CreateTable(t.Context()))
		v := d.consume(nil)
		d.publish(1, settle.Message{Type: "hang"})
		d.await(sqlq.JobRunning, 1)
		time.Sleep(2 * time.Minute) // several leases
		host, _ := os.Hostname()
		want := fmt.Sprintf("for 2 min on %s:%d", host, os.Getpid())
		assert.Contains(t, v.open(d.at("state", "running")).text(), want)
		assert.Contains(t, v.open(d.at("job", "1")).text(), "Running "+want)
	})
}

func TestRunningJobs_WithoutARecordShowOnlyTheLease(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		v := d.consume(nil)
		d.publish(1, settle.Message{Type: "hang"})
		d.await(sqlq.JobRunning, 1)
		text := v.open(d.at("state", "running")).text()
		assert.Contains(t, text, "Arguments Attempts Lease ends")
		assert.Contains(t, text, "Only the job record")
	})
}
