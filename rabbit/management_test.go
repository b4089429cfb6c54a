package rabbit

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// withManagement gives the account's user the management tag, and returns a Config change for its login.
func (a *account) withManagement() func(*Config) {
	address := strings.Replace(services.RabbitManagementURL(a.t), "guest:guest", a.user+":secret", 1)
	a.ctl("eval", fmt.Sprintf(`ok = rabbit_auth_backend_internal:set_tags(<<%q>>, [management], <<"test">>).`, a.user))
	return func(c *Config) { c.ManagementURL = address }
}

// putPolicy sets a "policy" or an "operator_policy". The definition is JSON.
func (a *account) putPolicy(kind, name, pattern, definition string) {
	a.t.Helper()
	value := fmt.Sprintf(`{"pattern":%+q,"definition":%s,"priority":0,"apply-to":"queues"}`, pattern, definition)
	a.ctl("eval", fmt.Sprintf(`ok = rabbit_runtime_parameters:set_any(<<%q>>, <<%q>>, <<%q>>, maps:to_list(rabbit_json:decode(<<%q>>)), <<"test">>).`,
		a.vhost, kind, name, value))
}

// withFakeManagement returns a Config change for an API that handler serves.
func withFakeManagement(t *testing.T, handler http.HandlerFunc) func(*Config) {
	api := httptest.NewServer(handler)
	t.Cleanup(api.Close)
	return func(c *Config) { c.ManagementURL = strings.Replace(api.URL, "//", "//user:s3cret@", 1) }
}

func TestManagement_InvalidURLHidesPassword(t *testing.T) {
	for _, address := range []string{
		"amqp://u:s3cret@h", "u:s3cret@h", "http://u:s3cret", "http://u:1/s3cret@h", "http://u:a@s3cret?@h", "http://u:s3cret%@h", "http://h",
	} {
		_, err := New(Config{URLs: []string{"amqp://" + unusedAddr(t)}, ManagementURL: address})
		require.ErrorContains(t, err, "ManagementURL", address)
		assert.NotContains(t, err.Error(), "s3cret")
	}
}

func TestManagement_FailureIsOneWarning(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for want, handler := range map[string]http.HandlerFunc{
		"management tag":   func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) },
		"status 302":       func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/login", http.StatusFound) },
		"invalid response": func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<html>") },
		"management API":   func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
	} {
		started := make(chan struct{})
		b, log := testBroker(t, url, withFakeManagement(t, func(w http.ResponseWriter, r *http.Request) {
			assert.Equal(t, http.MethodGet, r.Method)
			select {
			case <-started:
				handler(w, r)
			case <-r.Context().Done():
			}
		}))
		b.management.openWait = time.Millisecond
		queue, _ := rawQueue(t, url, nil)
		serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, acks).opened(1)
		close(started)
		eventually(t, func() bool { return strings.Contains(log.String(), want) }, want)
		serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, acks).opened(1)
		serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, acks).opened(1)
		eventually(t, func() bool { return !b.management.health.Suspect() }, "all three checks have failed")
		assert.Equal(t, 1, strings.Count(log.String(), "background check failed"))
		assert.NotContains(t, log.String(), "s3cret")
	}
}

func TestManagement_OlderServerReportsPoliciesAsStatistics(t *testing.T) {
	b, _ := testBroker(t, "amqp://"+unusedAddr(t), withFakeManagement(t, func(w http.ResponseWriter, r *http.Request) {
		policy := `,"effective_policy_definition":[]`
		if r.URL.Query().Has("disable_stats") {
			policy = ""
		}
		fmt.Fprintf(w, `{"page_count":2,"items":[{"name":%q%s}]}`, r.URL.Query().Get("page"), policy)
	}))
	queues, err := b.management.queues(within(t), ".*")
	require.NoError(t, err)
	assert.Equal(t, []managedQueue{{Name: "1", Effective: definition{}}, {Name: "2", Effective: definition{}}}, queues)
}

func TestPolicies_Hazards(t *testing.T) {
	const safe = `"x-overflow":"reject-publish","x-dead-letter-exchange":"","x-dead-letter-strategy":"at-least-once"`
	used := usedQueues{consumed: "q", deadLetter: "q.dead", maxAttempts: 25}
	consumed := managedQueue{Effective: definition{"message-ttl": 5.0}}
	for _, c := range []struct{ queue, arguments, policy, want string }{
		{"q", "", `"expires":5`, "expires"},
		{"q", "", `"max-length":5`, "max-length"},
		{"q", "", `"max-length":5,"overflow":"reject-publish"`, ""},
		{"q", safe, `"max-length-bytes":5`, ""},
		{"q", safe, `"overflow":"drop-head"`, "overflow"},
		{"q", "", `"message-ttl":5`, "message-ttl"},
		{"q", safe, `"message-ttl":5`, ""},
		{"q", "", `"delivery-limit":50`, "delivery-limit"},
		{"q", safe, `"delivery-limit":23`, "delivery-limit"},
		{"q", safe, `"delivery-limit":24`, ""},
		{"q.dead", `"x-delivery-limit":-1`, `"delivery-limit":5`, "delivery-limit"},
		{"q.dead", "", `"delivery-limit":-1`, ""},
		{"q.dead", "", `"message-ttl":5`, "message-ttl"},
		{"q.dead", "", `"message-ttl":9000`, ""},
		{"q.suspects", "", `"message-ttl":9000`, "message-ttl"},
		{"q.retry.2s", safe, `"dead-letter-routing-key":"dead"`, "dead-letter-routing-key"},
		{"q.retry.2s", safe, `"dead-letter-exchange":"dlx"`, ""},
		{"q.retry.2s", `"x-message-ttl":2000`, `"message-ttl":9000`, ""},
		{"q.retry", safe, `"message-ttl":9000`, "message-ttl"},
		{"q.retry", "", `"dead-letter-exchange":"","dead-letter-routing-key":"q"`, ""},
	} {
		q := managedQueue{Name: c.queue, Type: "quorum"}
		require.NoError(t, json.Unmarshal(fmt.Appendf(nil, `{"arguments":{%s},"effective_policy_definition":{%s}}`, c.arguments, c.policy), &q))
		got := ""
		for _, h := range used.hazards(&q, &consumed) {
			got += h.key
		}
		assert.Equal(t, c.want, got, "%+v", c)
	}
}

func TestPolicies_StartWarnsWithAWorkingPattern(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.setPermissions(noName, noName, noName)
	b, _ := testBroker(t, a.guest(), a.withManagement())
	policies := []struct{ kind, definition, warning string }{
		{"policy", `{"expires":3600000}`, `policy "all" is unsafe for q+ü, q+ü.retry*, rejects: expires`},
		{"operator_policy", `{"max-length":9}`, `operator policy "all" is unsafe for rejects: max-length`},
	}
	for _, p := range policies {
		a.putPolicy(p.kind, "all", "^q|jects", p.definition)
	}
	for _, name := range []string{"q+ü.other", "unmatched"} {
		_, err := rawChannel(t, a.guest()).QueueDeclare(name, true, false, false, false, nil)
		require.NoError(t, err)
	}
	q := &QuorumQueue{Broker: b, Queue: "q+ü", DeclareTopology: true, Delay: DelayLevels{Max: time.Second}}
	s := serve(t, q, settle.Options{MaxAttempts: 3, DeadLetter: "rejects"}, acks)
	eventually(t, func() bool { return s.noticed(settle.NoticeWeakened) == len(policies) }, "each policy is reported")
	s.stop()

	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), StartTimeout: patience, Attention: settle.Attention{After: time.Second}}
	sub := rt.Handle(q, acks, settle.Options{MaxAttempts: 3, DeadLetter: "rejects"})
	go func() { _ = rt.Run(t.Context()) }() // Shutdown returns the result
	eventually(t, func() bool {
		return slices.ContainsFunc(rt.Symptoms(), func(s settle.Symptom) bool { return s.Kind == "policy" && s.Subscription == sub })
	}, "the list of problems has the policy")
	require.NoError(t, rt.Shutdown(t.Context()))

	risksOf := func(queue, dead string) (texts []string) {
		risks, err := b.riskReader(queue, dead)(t.Context())
		assert.NoError(t, err)
		for _, r := range risks {
			texts = append(texts, r.Text)
		}
		return texts
	}
	texts := risksOf(q.Queue, "rejects")
	require.Len(t, texts, len(policies))
	for i, p := range policies {
		assert.Contains(t, texts[i], p.warning)
		a.putPolicy(p.kind, "all", strings.Split(texts[i], "'")[1], p.definition)
	}
	assert.Empty(t, risksOf(q.Queue, "rejects"))
	assert.Len(t, risksOf("q+ü.other", ""), len(policies), "a neighbour keeps its policies")
	assert.Empty(t, risksOf("unmatched", ""))
}

// The levels outlive a younger queue with the same policy.
func TestPolicies_LevelsDoNotExpire(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.putPolicy("operator_policy", "plan", ".*", `{"expires":10000}`)
	b, _ := testBroker(t, a.url, a.withManagement())
	q := &QuorumQueue{Broker: b, Queue: "q", DeclareTopology: true, Delay: DelayLevels{Max: 5 * time.Minute}}
	s := serve(t, q, settle.Options{}, func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.RetryAfter(5*time.Minute, errFault)
	})
	s.opened(1)
	ch := rawChannel(t, a.url)
	publishTo(t, ch, "q", amqp.Publishing{})
	s.awaitSettled(1)
	at := b.declarer(b.consuming)
	defer at.close()
	require.NoError(t, at.queue(within(t), &Queue{Name: "unused", Kind: Quorum}))
	require.Eventually(t, func() bool { return isCode(at.hasQueue(t.Context(), "", "unused"), amqp.NotFound) }, 3*patience, time.Second)
	awaitDelayed(t, q, 1)
}
