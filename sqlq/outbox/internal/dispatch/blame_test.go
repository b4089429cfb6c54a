package dispatch

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var kindNames = map[string]Kind{
	"Accepted": Accepted, "Invalid": Invalid, "Panicked": Panicked, "UnknownQueue": UnknownQueue, "Rejected": Rejected,
	"Missing": Missing, "Misconfigured": Misconfigured, "Busy": Busy, "Unconfirmed": Unconfirmed, "Timeout": Timeout,
	"Unavailable": Unavailable, "Unreachable": Unreachable,
}

var actionNames = map[Action]string{Release: "Release", Sent: "Sent", DeadLetter: "DeadLetter", Park: "Park", Defer: "Defer"}

// publish adds copies of records as one batch, and answers their calls. Those whose ID begins with "bad" get the
// result k, and the others are confirmed. It returns the action for each record.
func (s *script) publish(k Kind, records ...Record) []Action {
	added := make([]*Record, len(records))
	for i, r := range records {
		added[i] = &r
	}
	b := s.Add(added, s.now)
	for calls := s.Start(s.now); len(calls) > 0; calls = s.Start(s.now) {
		s.now = s.now.Add(time.Millisecond)
		for _, call := range calls {
			results := make([]Result, len(call.Records))
			for i, r := range call.Records {
				if strings.HasPrefix(r.ID, "bad") && k != Accepted {
					results[i] = Result{Kind: k, Err: errors.New("failed")}
				}
			}
			s.Finish(call, results, s.now)
		}
		s.Leave(b, s.now)
	}
	s.TakeFinished()
	actions := make([]Action, len(added))
	for i, r := range added {
		actions[i] = r.Verdict.Action
	}
	return actions
}

// verdictTable returns the rows of the table in blame.go, whose first is the heading.
func verdictTable(t *testing.T) (rows [][]string) {
	source, err := os.ReadFile("blame.go")
	require.NoError(t, err)
	for line := range strings.Lines(string(source)) {
		if text, ok := strings.CutPrefix(line, "//\t"); ok {
			cells := strings.Split(text, "|")
			for i := range cells {
				cells[i] = strings.TrimSpace(cells[i])
			}
			rows = append(rows, cells)
		}
	}
	return rows
}

// cellOf makes a record fail with some evidence until it is not deferred, and describes its verdict.
func cellOf(t *testing.T, k Kind, evidence, key string) string {
	s := newScript("emails", "reports")
	batch := []Record{{ID: "bad", Key: key, To: "reports"}}
	other := Record{ID: "bad too", To: "reports"}
	good := Record{ID: "good", To: "reports"}
	switch evidence {
	case "none":
		batch = append(batch, other)
	case "beside":
		batch = append(batch, good)
	case "witness":
		s.publish(Busy, other)
		s.publish(k, Record{ID: "good", To: "emails"})
	default:
		require.Contains(t, []string{"alone", "between"}, evidence)
	}
	for n := 1; n <= 3*maxStrikes; n++ {
		switch action := s.publish(k, batch...)[0]; {
		case action != Defer && n == 1:
			return actionNames[action]
		case action != Defer:
			return fmt.Sprint(actionNames[action], " ", n)
		case evidence == "between":
			s.publish(k, good)
		}
	}
	return "Defer"
}

func TestVerdicts_FollowTheTable(t *testing.T) {
	rows := verdictTable(t)
	require.Len(t, rows, 1+int(Unreachable+1), "a heading, and a row for each kind")
	for _, row := range rows[1:] {
		require.Contains(t, kindNames, row[0])
		for i, evidence := range rows[0][1:] {
			for _, key := range []string{"", "customer"} {
				assert.Equal(t, row[i+1], cellOf(t, kindNames[row[0]], evidence, key), "%s, evidence %s, key %q", row[0], evidence, key)
			}
		}
	}
}

// The key has a failing record, another for its destination, and one for a healthy destination.
func TestVerdicts_OfTheLaterRecordsOfAKey(t *testing.T) {
	for name, want := range map[string][]Action{
		"Accepted":      {Sent, Sent, Sent},
		"Invalid":       {DeadLetter, Sent, Sent},
		"Panicked":      {Park, Release, Release},
		"UnknownQueue":  {Park, Park, Sent},
		"Rejected":      {Defer, Release, Release},
		"Missing":       {Defer, Defer, Sent},
		"Misconfigured": {Defer, Release, Release},
		"Busy":          {Defer, Release, Release},
		"Unconfirmed":   {Defer, Release, Release},
		"Timeout":       {Defer, Release, Release},
		"Unavailable":   {Defer, Release, Release},
		"Unreachable":   {Defer, Release, Release},
	} {
		got := newScript("emails", "reports").publish(kindNames[name],
			Record{ID: "bad", Key: "k", To: "reports"}, Record{ID: "2", Key: "k", To: "reports"}, Record{ID: "3", Key: "k", To: "emails"})
		assert.Equal(t, want, got, name)
	}
}

func TestRejection_IsFinalOnlyIfTheNextRecordOfItsKeyIsConfirmed(t *testing.T) {
	for next, want := range map[string][]Action{"good": {DeadLetter, Sent}, "bad too": {Defer, Defer}} {
		s := newScript("reports")
		key := []Record{{ID: "bad", Key: "k", To: "reports"}, {ID: next, Key: "k", To: "reports"}}
		require.Equal(t, []Action{Defer, Release}, s.publish(Rejected, key...))
		assert.Equal(t, want, s.publish(Rejected, key...), next)
	}
}
