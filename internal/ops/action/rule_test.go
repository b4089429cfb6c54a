package action

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq"
)

// recorded returns the groups of a table whose consumers are given as pairs of a queue and its dead-letter group.
func recorded(pairs ...string) Groups {
	g := Groups{Consumed: make(map[string]bool), Owners: make(map[string][]string)}
	for i := 0; i < len(pairs); i += 2 {
		g.Consumed[pairs[i]] = true
		g.Owners[pairs[i+1]] = append(g.Owners[pairs[i+1]], pairs[i])
	}
	return g
}

func TestScope_ChangesOnlyWhatAFactDescribes(t *testing.T) {
	type sets struct{ covered, skipped Rows }
	var (
		none, all, skip = sets{}, sets{covered: AllRows}, sets{skipped: AllRows}

		nothing  = Groups{}
		record   = Groups{HasRecord: true}
		orders   = recorded("orders", "review")
		shared   = recorded("orders", "orders.dead", "refunds", "orders.dead")
		both     = recorded("orders", "review", "review", "review.dead")
		declared = Groups{Declared: map[string]bool{"purge_dead": true, "users.dead": true}}
	)
	for _, c := range []struct {
		groups         Groups
		group, pattern string
		jobs, dead     sets
	}{
		{orders, "orders", "*", all, none},
		{orders, "review", "*", none, all},
		{orders, "review", "ord*.dead", none, all},
		{orders, "review", "r*", none, none},
		{orders, "review", "review", skip, all},
		{orders, "sent", "*", skip, skip},
		{orders, "sent", "sent", all, none},
		{recorded("reap.dead", "reap.dead.dead"), "reap.dead", "reap.dead", all, none},
		{declared, "purge_dead", "*", all, none},
		{declared, "users.dead", "*", none, skip},

		{nothing, "orders", "o*", skip, skip},
		{nothing, "orders.dead", "*", none, skip},
		{nothing, "orders.dead", "orders", none, all},
		{nothing, "purge_dead", "*", skip, skip},
		{nothing, "purge_dead", "purge", none, skip},
		{nothing, "purge_dead", "purge_dead", all, all},

		{record, "review", "*", sets{covered: Unmarked}, sets{covered: Marked}},
		{record, "purge_dead", "*", sets{covered: Unmarked}, sets{covered: Marked}},
		{record, "orders.dead", "*", none, sets{Marked, Unmarked}},
		{Groups{HasRecord: true, MovesRows: true}, "sent", "*", sets{skipped: Unmarked}, sets{Marked, Unmarked}},

		{shared, "orders.dead", "*r*", none, all},
		{shared, "orders.dead", "orders", none, skip},
		{shared, "orders.dead", "ref*", none, skip},
		{shared, "orders.dead", "orders.dead", skip, all},
		{both, "review", "*", skip, skip},
		{both, "review", "review", all, skip},
	} {
		f := Filter{Groups: c.groups, Queues: []string{c.pattern}, Changes: true}
		for state, want := range map[sqlq.JobState]sets{sqlq.JobWaiting: c.jobs, sqlq.JobDead: c.dead} {
			got := f.Scope(c.group, state)
			assert.Equal(t, want, sets{got.Covered, got.Skipped}, "the %s rows of %q by %q in %+v", state, c.group, c.pattern, c.groups)
			assert.False(t, got.Skipped != NoRows && got.Reason == "")
		}
	}
}

func TestScope_ListsEveryRowOnce(t *testing.T) {
	for _, g := range []Groups{{}, recorded("orders", "review"), recorded("orders", "review", "review", "orders.dead")} {
		for _, g.HasRecord = range []bool{false, true} {
			for _, group := range []string{"orders", "orders.dead", "orders_dlq", "review", "sent"} {
				f := Filter{Groups: g}
				assert.Equal(t, AllRows, f.Scope(group, sqlq.JobReady).Covered^f.Scope(group, sqlq.JobDead).Covered, "%q in %+v", group, g)
			}
		}
	}
}

func TestScope_ChangesCompletedJobsOnlyWithAFact(t *testing.T) {
	covered := func(g Groups, pattern string) bool {
		return Filter{Groups: g, Queues: []string{pattern}, Changes: true}.Scope("review", sqlq.JobCompleted).Covered == AllRows
	}
	both := recorded("orders", "review", "review", "review.dead")
	both.HasRecord = true
	assert.True(t, covered(Groups{HasRecord: true}, "*"))
	assert.True(t, covered(recorded("review", "review.dead"), "*"))
	assert.True(t, covered(Groups{}, "review"))
	assert.False(t, covered(Groups{}, "*"))
	assert.False(t, covered(both, "*"))
}

func TestList_ShowsNoJobsInADefaultGroupWithoutAConsumer(t *testing.T) {
	var g Groups
	found := []sqlq.TableQueue{{Name: "reap", DeadLetter: "reap.dead"}, {Name: "reap.dead", DeadLetter: "reap.dead.dead"}}
	assert.Equal(t, List{
		{TableQueue: sqlq.TableQueue{Name: "reap", DeadLetter: "reap.dead"}},
		{TableQueue: sqlq.TableQueue{Name: "reap.dead.dead", DeadLetter: "reap.dead.dead"}, Kind: KindDead, Origin: "reap.dead"},
	}, g.List(found, []Group{g.Group("reap.dead", Unmarked), g.Group("reap.dead.dead", Unmarked)}))
}

func TestList_PairsADeadLetterGroupWithItsQueue(t *testing.T) {
	g := recorded("billing", "app.dead", "orders", "orders.dead", "orders.dead", "orders.dead.dead")
	g.HasRecord = true
	found := []sqlq.TableQueue{{Name: "app", DeadLetter: "app.dead"}, {Name: "failed"}, {Name: "orders", DeadLetter: "orders.dead"}, {Name: "purge", DeadLetter: "purge_dead"}}
	groups := []Group{g.Group("app.dead", Marked), g.Group("failed", Marked), g.Group("orders.dead", Marked), g.Group("purge_dead", Unmarked)}
	assert.Equal(t, List{
		{TableQueue: sqlq.TableQueue{Name: "app.dead", DeadLetter: "app.dead"}, Kind: KindDead, Origin: "billing", IsPaired: true},
		{TableQueue: sqlq.TableQueue{Name: "billing", DeadLetter: "app.dead"}},
		{TableQueue: sqlq.TableQueue{Name: "failed", DeadLetter: "failed"}, Kind: KindDead},
		{TableQueue: sqlq.TableQueue{Name: "orders.dead"}},
		{TableQueue: sqlq.TableQueue{Name: "purge_dead"}},
	}, g.List(found, groups))
}
