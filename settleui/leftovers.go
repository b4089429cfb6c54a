package settleui

import (
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// explainLeftovers adds to an alert the command that deletes the completed jobs of its queue, which the UI
// cannot do. s is zero if this process does not list the queue.
func (a *alert) explainLeftovers(s summary) {
	a.Text += " Run: settle jobs delete -state completed '" + strings.ReplaceAll(a.Queue, "'", `'\''`) + "'"
	if s.jobs != nil {
		a.Help = pageLink{"Completed jobs", s.listOf(sqlq.JobCompleted)}
	}
}
