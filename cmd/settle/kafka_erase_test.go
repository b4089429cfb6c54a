package main

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestKafka_DeleteSaysWhichRecordsAreStillReadable(t *testing.T) {
	t.Parallel()
	address, topic, q := onKafka(t)
	dead := topic + deadSuffix
	run := func(args ...string) string {
		return mustCall(t, slices.Concat([]string{"-url", "kafka://" + address}, args)...)
	}
	seedDeadLetters(t, q, dead, "first", "second", "third")

	const reason = "Kafka erases only the oldest records, and dead letter 0:0 remains"
	assert.Equal(t, "1 dead letter deleted\n1 deleted record is still readable: "+reason+"\n", run("dead", "delete", "-yes", dead, "0:1"))
	printed := decodeAll[map[string]any](t, run("dead", "delete", "-yes", "-json", dead, "0:2"))[0]
	assert.Equal(t, []any{1.0, reason}, []any{printed["readable"], printed["readable_reason"]})
	assert.Equal(t, "1 dead letter deleted\n", run("dead", "delete", "-yes", dead, "0:0"))
}
