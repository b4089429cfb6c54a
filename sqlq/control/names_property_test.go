package control

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Each random table or subscription is spelled at random. Its parts may contain every separator,
// except where docs/shared-limits.md lists an ambiguity.
func TestNameOf_IsEqualExactlyForTheSameQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := newFleet(t, sqltest.SQLite).db.Database()
	random := rand.New(rand.NewPCG(1, 2))
	word := func(letters ...string) (s string) {
		for range 1 + random.IntN(2) {
			s += letters[random.IntN(len(letters))]
		}
		return s
	}
	either := func(a, b string) string { return []string{a, b}[random.IntN(2)] }
	table := func() (thing, name string) {
		schema := either("main", word("a", ".", ":", "/", "%", "%3a", "%2f"))
		described := sqlq.Table{Schema: either(schema, strings.ToUpper(schema)), Name: word("a", "b", "."), GroupValue: either("", word("a", "/", ":", "."))}
		if schema == "main" {
			described.Schema = either("", described.Schema)
		}
		name = NameOf(engine.NewQueue(db, described))
		if schema == "main" && described.GroupValue != "" {
			require.Equal(t, described.Name+"/"+described.GroupValue, name, "the released name")
		}
		return fmt.Sprintf("%q", []string{schema, described.Name, described.GroupValue}), name
	}
	subscription := func() (thing, name string) {
		var topics []string
		for _, topic := range []string{"public/default/a", "public/default/public", "public/a/default", "a/default/a"} {
			if len(topics) == 0 && topic == "a/default/a" || random.IntN(2) == 0 {
				thing += topic + " "
				topics = append(topics, either(either(topic, "persistent://"+topic), strings.TrimPrefix(topic, "public/default/")))
			}
		}
		random.Shuffle(len(topics), func(i, j int) { topics[i], topics[j] = topics[j], topics[i] })
		p := settle.Place{Broker: "pulsar", Queue: strings.Join(topics, ","), Subscription: word("a", ",", ":")}
		return thing + p.Subscription, p.ControlName()
	}
	for _, generate := range []func() (string, string){table, subscription} {
		names := make(map[string]string)
		things := make(map[string]string)
		for range 20_000 {
			thing, name := generate()
			if names[thing] == "" && things[name] == "" {
				names[thing] = name
				things[name] = thing
			}
			require.Equal(t, names[thing], name, "two names for %s", thing)
			require.Equal(t, things[name], thing, "two queues named %s", name)
		}
	}
}
