package batch

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

func TestMembers_AreListedByState(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		b := f.open("later", "snooze", "ok", "drop", "dead")
		f.open("ok")
		_, err := member.Enqueue(t.Context(), b, "ok", job.To("idle"))
		require.NoError(t, err)
		f.runDue()
		for state, want := range map[MemberState][]string{
			"":              {"1 retrying", "2 scheduled", "3 completed", "4 completed", "5 dead", "7 ready"},
			MemberPending:   {"1 retrying", "2 scheduled", "7 ready"},
			MemberSucceeded: {"3 completed"},
			MemberFailed:    {"4 completed", "5 dead"},
			MemberDead:      {"5 dead"},
			MemberCancelled: nil,
		} {
			var got []string
			q := MemberQuery{State: state, Limit: 2}
			for more := true; more; more = q.After != "" {
				var page []Member
				page, q.After, err = b.Members(t.Context(), q)
				require.NoError(t, err)
				for _, m := range page {
					got = append(got, m.ID+" "+string(m.Status))
				}
			}
			assert.Equal(t, want, got, state)
		}
		_, _, err = b.Members(t.Context(), MemberQuery{State: "done"})
		assert.ErrorContains(t, err, "use one of")
	})
}

func TestAsCompletion_PassesTheStatusToTheHandler(t *testing.T) {
	want := Status{ID: "7", State: Failed, Counts: Counts{Total: 3, Succeeded: 2, Dead: 1}}
	var got Status
	router := job.NewRouter()
	done.Work(router, func(_ context.Context, _ string, d *settle.Delivery) error {
		got, _ = Finished(d)
		return nil
	})
	jobtest.Run(t, router, done, "finish", AsCompletion(want))
	assert.Equal(t, want, got)
}
