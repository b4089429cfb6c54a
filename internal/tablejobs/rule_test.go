package tablejobs

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
)

// The tables in docs/sql-custom-tables.md follow those of this file.

// What the rows of a group can show.
var (
	newJobs     = Signs{Unfinished: true, Live: true}
	dueRetries  = Signs{Unfinished: true, Unmarked: true} // or dead letters without the final state
	deadLetters = Signs{Unfinished: true, Dead: true}
	both        = Signs{Unfinished: true, Live: true, Dead: true}
	newAndDue   = Signs{Unfinished: true, Live: true, Unmarked: true}
)

// knowing returns the knowledge of the control table about consumers, each followed by its dead-letter group.
func knowing(pairs ...string) Groups {
	g := Groups{Used: make(map[string]bool), Owners: make(map[string][]string)}
	for i := 0; i < len(pairs); i += 2 {
		g.Used[pairs[i]] = true
		g.Owners[pairs[i+1]] = append(g.Owners[pairs[i+1]], pairs[i])
	}
	return g
}

func with(g Groups, change func(*Groups)) Groups {
	change(&g)
	return g
}

var (
	custom = Groups{Custom: true}
	moving = with(knowing("new", "failed"), func(g *Groups) { g.MovesRows = true })
	shared = knowing("orders", "orders.dead", "refunds", "orders.dead")
)

func classifyOne(g Groups, name string, rows Signs) Group {
	return g.Classify(map[string]Signs{name: rows})[0]
}

func TestClassify_DecidesByTheFirstRuleThatApplies(t *testing.T) {
	local := with(knowing("orders", "review", "review", "review.dead"), func(g *Groups) { g.DeadLetters = map[string]string{"review": "orders"} })
	for _, c := range []struct {
		rule  string
		known Groups
		group string
		rows  Signs
		want  Kind
	}{
		{"1: this process dead-letters into it", local, "review", newJobs, KindDead},
		{"2: a usual name and a known queue", knowing("orders", "orders_dlq", "orders_dlq", "x"), "orders_dlq", newJobs, KindDead},
		{"2: a usual name and the final state", knowing("orders_dlq", "x"), "orders_dlq", both, KindDead},
		{"3: NAME.dead without a known consumer", Groups{}, "users.dead", newJobs, KindDead},
		{"4: a usual name and no sign of a consumer", Groups{}, "purge_dead", dueRetries, KindDead},
		{"5: a usual name and rows that show a consumer", Groups{}, "purge_dead", newJobs, KindQueue},
		{"5: a usual name and a known consumer", knowing("users.dead", "x"), "users.dead", dueRetries, KindQueue},
		{"5: a known consumer", knowing("orders", "review", "review", "x"), "review", deadLetters, KindQueue},
		{"6: a known queue dead-letters into it", knowing("orders", "review"), "review", newJobs, KindDead},
		{"6: the final state and no live row", Groups{}, "review", deadLetters, KindDead},
		{"7: a custom table", custom, "sent", dueRetries, KindUnknown},
		{"7: SQL that moves rows", moving, "sent", dueRetries, KindUnknown},
		{"8: the program names it", Groups{Custom: true, Named: map[string]bool{"new": true}}, "new", newJobs, KindQueue},
		{"8: the final state and a live row", Groups{}, "review", both, KindQueue},
		{"8: any other", Groups{}, "orders", dueRetries, KindQueue},
	} {
		assert.Equal(t, c.want, classifyOne(c.known, c.group, c.rows).Kind, c.rule)
	}
}

func TestScope_SkipsDoubtfulGroups(t *testing.T) {
	const yes, no, spare, skip = Covered, Outside, Spared, Skipped
	type scopes struct{ list, redrive, del, run, cancel Scope }
	for _, c := range []struct {
		known          Groups
		group, pattern string
		rows           Signs
		want           scopes
	}{
		{Groups{}, "orders", "*", newJobs, scopes{no, no, no, yes, yes}},
		{Groups{}, "orders", "s*", newJobs, scopes{}},
		{knowing("orders", "orders.dead"), "orders.dead", "*", newJobs, scopes{yes, yes, yes, no, no}},
		// A custom name, and a consumer or no known queue.
		{knowing("orders", "review"), "review", "*", deadLetters, scopes{yes, yes, yes, no, no}},
		{Groups{}, "review", "*", deadLetters, scopes{yes, yes, spare, no, no}},
		{Groups{}, "review", "review", deadLetters, scopes{yes, yes, yes, no, no}},
		// A custom name, and live rows.
		{knowing("orders", "review"), "review", "*", both, scopes{yes, spare, spare, no, no}},
		// NAME.dead with live rows only, and no known queue.
		{Groups{}, "users.dead", "*", newJobs, scopes{yes, spare, spare, no, no}},
		{Groups{}, "users.dead", "users", newJobs, scopes{yes, yes, yes, no, no}},
		{Groups{}, "users.dead", "*", newAndDue, scopes{yes, yes, yes, no, no}},
		// Another usual name, and rows of either kind.
		{Groups{}, "orders_dlq", "*", newAndDue, scopes{spare, spare, spare, yes, spare}},
		{Groups{}, "orders_dlq", "orders", newAndDue, scopes{spare, spare, spare, no, no}},
		// A shared group.
		{shared, "orders.dead", "*", deadLetters, scopes{yes, yes, yes, no, no}},
		{shared, "orders.dead", "orders", deadLetters, scopes{yes, spare, spare, no, no}},
		{shared, "orders.dead", "refunds", deadLetters, scopes{spare, spare, spare, no, no}},
		// A custom table.
		{custom, "sent", "*", dueRetries, scopes{skip, skip, skip, skip, skip}},
		{custom, "sent", "s*", dueRetries, scopes{no, no, no, yes, yes}},
		{moving, "sent", "s*", dueRetries, scopes{no, skip, skip, skip, skip}},
		{moving, "sent", "sent", dueRetries, scopes{no, no, no, yes, yes}},
	} {
		scope := func(why Purpose, state sqlq.JobState) Scope {
			return Filter{Groups: c.known, Queues: []string{c.pattern}, Purpose: why}.Scope(classifyOne(c.known, c.group, c.rows), state)
		}
		got := scopes{
			scope(Listing, sqlq.JobDead), scope(Changing, sqlq.JobDead), scope(Destroying, sqlq.JobDead),
			scope(Changing, sqlq.JobReady), scope(Destroying, sqlq.JobReady),
		}
		assert.Equal(t, c.want, got, "pattern %q, group %q with %+v", c.pattern, c.group, c.rows)
	}
}

func TestScope_RedrivesASharedGroupToADestination(t *testing.T) {
	f := Filter{Groups: shared, Purpose: Changing, HasDestination: true}
	assert.Equal(t, Covered, f.Scope(classifyOne(shared, "orders.dead", deadLetters), sqlq.JobDead))
}

func TestList_PairsEachQueueWithOneGroup(t *testing.T) {
	known := knowing("billing", "app.dead", "orders", "review")
	groups := known.Classify(map[string]Signs{
		"app.dead": deadLetters, "orders.dead": deadLetters, "orders.dead.dead": deadLetters, "purge_dead": newJobs, "review": deadLetters,
	})
	queue := func(name, deadLetter string) sqlq.TableQueue {
		return sqlq.TableQueue{Name: name, DeadLetter: deadLetter}
	}
	list := known.List([]sqlq.TableQueue{
		queue("app", "app.dead"), queue("orders", "orders.dead"), queue("orders.dead", "orders.dead.dead"), queue("purge", "purge_dead"), queue("review", ""),
	}, groups)
	require.Equal(t, List{
		{TableQueue: queue("app.dead", "app.dead"), Kind: KindDead, Origin: "billing", Hidden: true},
		{TableQueue: queue("billing", "app.dead")},
		{TableQueue: queue("orders", "orders.dead")},
		{TableQueue: queue("orders.dead", "orders.dead.dead")},
		{TableQueue: queue("purge_dead", "")},
		{TableQueue: queue("review", "review"), Kind: KindDead, Origin: "orders"},
	}, list)
	for given, want := range map[string]string{
		"app.dead": "billing", "app": "app", "orders.dead": "orders", "orders.dead.dead": "orders.dead", "review": "review", "o*.dead": "o*",
	} {
		assert.Equal(t, want, list.DeadLetterPattern(given), given)
	}

	consumed := groups[1]
	for hasFinalState, want := range map[bool]Scope{true: Spared, false: Covered} {
		f := Filter{Groups: with(known, func(g *Groups) { g.HasFinalState = hasFinalState }), Listed: list}
		assert.Equal(t, want, f.ForJobs(sqlq.JobRunNow).Scope(consumed, sqlq.JobRetrying))
	}
}
