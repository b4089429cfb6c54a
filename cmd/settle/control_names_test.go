package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// queueWithPlace is an in-memory queue that reports the Place of another backend.
type queueWithPlace struct {
	*settlemem.Queue
	place settle.Place
}

func (p queueWithPlace) Place() settle.Place { return p.place }

func TestPause_FindsEverySpellingOfAQueue(t *testing.T) {
	ctl := control.New(newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead"), control.Options{})
	require.NoError(t, ctl.CreateTable(t.Context()))
	for _, p := range []settle.Place{{Schema: "a", Queue: "jobs/emails"}, {Queue: "jobs/sms"}, {Broker: "pulsar", Queue: "public/default/t", Subscription: "s"}} {
		registerSources(t, ctl, queueWithPlace{new(settlemem.Broker).Queue("q"), p})
	}
	onPulsar := []string{"-url", "pulsar://localhost", "-control-url", "sqlite:app.db", "-subscription", "s"} // the broker is not contacted
	for want, all := range map[string][][]string{
		"a:jobs/emails": {{"-table", "a.jobs", "emails"}, {"emails"}, {"a:jobs/emails"}},
		"jobs/sms":      {{"sms"}, {"-table", "public.jobs", "sms"}},
		"t/s":           {append(onPulsar, "t"), append(onPulsar, "persistent://public/default/t"), {"t/s"}},
	} {
		for _, args := range all {
			assert.Equal(t, want+": paused until resumed\n", mustCall(t, append([]string{"pause"}, args...)...), args)
		}
	}
	assert.Equal(t, exitUsage, call(t, "", "pause", "-table", "b.jobs", "emails").code, "another schema")
	assert.Contains(t, call(t, "", "pause", "jobs/emails").errs, `no consumer has used the name "jobs/emails"`)
}
