package sqltest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// depthWithManyPriorities checks that Depth counts each row once. The table has more priorities
// than Depth scans individually, rows with a NULL priority, and rows with a NULL due time.
func depthWithManyPriorities(t *testing.T, db *engine.Database) {
	const levels = 20
	table := sqlq.Standard("jobs", "main")
	table.Priority = "priority"
	table.CreatedAt = ""
	q := engine.NewQueue(db, table)
	for text := range strings.SplitSeq(strings.TrimSuffix(q.Schema(), ";\n"), ";\n\n") {
		lines := strings.Split(text, "\n")
		for i, line := range lines {
			if strings.Contains(line, table.Priority) || strings.Contains(line, table.RetryAfter) {
				lines[i] = strings.Replace(line, " NOT NULL", "", 1)
			}
		}
		Exec(t, db, strings.Join(lines, "\n"))
	}
	var msgs []settle.Message
	for level := range levels + 1 {
		msgs = append(msgs, settle.Message{Priority: level}, settle.Message{Priority: level, Key: "always"}, settle.Message{Priority: level, Delay: time.Hour})
	}
	require.NoError(t, q.Publish(t.Context(), msgs...))
	Exec(t, db, "UPDATE jobs SET retry_after = NULL WHERE msg_key = 'always'")
	Exec(t, db, "UPDATE jobs SET priority = NULL WHERE priority = 0")

	// The oldest row has a low priority, but not the lowest.
	hourAgo, args, err := engine.Bind(db.Dialect, "UPDATE jobs SET retry_after = "+db.Dialect.Later(engine.Column{Digits: 6}, ":ago")+" WHERE priority = 2 AND msg_key = 'always'",
		engine.Args{"now": time.Now().UnixMicro(), "ago": -time.Hour.Microseconds()})
	require.NoError(t, err)
	Exec(t, db, hourAgo, args...)

	const due = 2 * (levels + 1)
	c := Open(t, q, settle.Registration{Batch: due})
	for inFlight := 0; inFlight <= due; inFlight += due / 2 {
		depth, err := q.Depth(t.Context(), "")
		require.NoError(t, err)
		why := fmt.Sprintf("with %d in flight", inFlight)
		assert.Equal(t, []int{due - inFlight, inFlight, levels + 1}, []int{*depth.Ready, *depth.InWork, *depth.Delayed}, why)
		assert.Equal(t, inFlight < due, *depth.Age > time.Hour/2, why)
		for more := min(due/2, due-inFlight); more > 0; {
			more -= len(Receive(t, c, more))
		}
	}
}
