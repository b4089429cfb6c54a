package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/rabbit"
)

// operator administers a new virtual host, and a user of the same name.
type operator struct {
	t     *testing.T
	api   string
	vhost string
}

func newOperator(t *testing.T) *operator {
	o := &operator{t: t, api: services.RabbitManagementURL(t), vhost: "definitions-" + rand.Text()}
	for path, body := range map[string]string{"vhosts/": "{}", "users/": `{"password":"secret","tags":""}`} {
		o.call(http.MethodPut, path+o.vhost, body)
		t.Cleanup(func() { o.call(http.MethodDelete, path+o.vhost, "") })
	}
	return o
}

func (o *operator) call(method, path, body string) string {
	request, err := http.NewRequest(method, o.api+"/api/"+path, strings.NewReader(body))
	require.NoError(o.t, err)
	request.Header.Set("Content-Type", "application/json")
	request.Close = true // the package checks for leaked goroutines
	response, err := http.DefaultClient.Do(request)
	require.NoError(o.t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(o.t, err)
	require.Less(o.t, response.StatusCode, 300, "%s %s: %s", method, path, text)
	return string(text)
}

// connect sets the user's permissions, and returns a client of that user.
func (o *operator) connect(configure, write, read string) *rabbit.Broker {
	permissions, err := json.Marshal(map[string]string{"configure": configure, "write": write, "read": read})
	require.NoError(o.t, err)
	o.call(http.MethodPut, "permissions/"+o.vhost+"/"+o.vhost, string(permissions))
	address, err := url.Parse(services.RabbitURLIn(o.t, services.Rabbit, o.vhost))
	require.NoError(o.t, err)
	address.User = url.UserPassword(o.vhost, "secret")
	broker, err := rabbit.New(rabbit.Config{URLs: []string{address.String()}})
	require.NoError(o.t, err)
	o.t.Cleanup(func() { assert.NoError(o.t, broker.Close(context.Background())) })
	return broker
}

// definedObjects returns the exchanges, queues and bindings of a definitions file, without their virtual host.
func definedObjects(t *testing.T, file string) (all []map[string]any) {
	var parsed struct{ Exchanges, Queues, Bindings []map[string]any }
	require.NoError(t, json.Unmarshal([]byte(file), &parsed))
	for _, queue := range parsed.Queues {
		delete(queue, "type") // the server repeats x-queue-type there
	}
	all = append(append(parsed.Exchanges, parsed.Queues...), parsed.Bindings...)
	for _, object := range all {
		delete(object, "vhost")
		if object["internal"] == false { // the server omits it
			delete(object, "internal")
		}
	}
	return all
}

func patientApp() *app.Base {
	a := app.NewWithoutDB(app.Config{})
	a.Runtime.StartTimeout = services.Patience(2 * time.Minute)
	return a
}

// The virtual hosts are deleted together, because deleting a quorum queue right after its declaration can
// stop dead-lettering on the whole server.
func TestDefinitions_StandInForTheAppsDeclarations(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	equalsWhatTheAppDeclares(t, newOperator(t))
	needsNoConfigurePermission(t, newOperator(t))
}

func equalsWhatTheAppDeclares(t *testing.T, o *operator) {
	require.NoError(t, patientApp().Prepare(t.Context(), o.connect(".*", ".*", ".*").Jobs("emails")))
	declared := definedObjects(t, o.call(http.MethodGet, "definitions/"+o.vhost, ""))
	assert.ElementsMatch(t, declared, definedObjects(t, mustCall(t, "definitions", "emails")))
}

func needsNoConfigurePermission(t *testing.T, o *operator) {
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(4*time.Minute))
	defer cancel()
	page, err := os.ReadFile("../../docs/command-line.md")
	require.NoError(t, err)
	granted := regexp.MustCompile(`set_permissions .* '(\^\$)' '(.*)' '(.*)'`).FindStringSubmatch(string(page))
	require.NotNil(t, granted)
	broker := o.connect(granted[1], granted[2], granted[3])
	assert.ErrorContains(t, patientApp().Prepare(ctx, broker.Jobs("emails")), `"settle definitions emails"`)

	o.call(http.MethodPost, "definitions", mustCall(t, "definitions", "-vhost", o.vhost, "emails"))
	welcome := job.Define[string]("email.welcome")
	a := patientApp()
	emails := broker.Jobs("emails")
	sub := a.Consume(emails, 1, a.Router.Handler())
	welcome.Handle(a.Router, func(_ context.Context, _ string, d *settle.Delivery) settle.Outcome {
		if d.Attempt == 1 {
			return settle.Retry(errors.New("mail server unavailable"))
		}
		return settle.DeadLetter(errors.New("mail server gone"))
	})
	require.NoError(t, a.Prepare(ctx, emails))
	_, err = welcome.Enqueue(ctx, emails, "ann", job.Delay(time.Second))
	require.NoError(t, err)
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, a.Run(ctx)) })
	defer running.Wait()
	defer cancel()
	require.NoError(t, sub.WaitOpen(ctx))

	for range time.Tick(100 * time.Millisecond) {
		letters, _, err := deadletter.List(ctx, broker.DeadLetters("emails.dead"), deadletter.Query{})
		require.NoError(t, err)
		if len(letters) > 0 {
			assert.Equal(t, 2, letters[0].Attempts)
			break
		}
	}
	cancel()
	running.Wait()

	enqueuer := o.connect("^$", granted[2], "^$").Jobs("emails")
	require.NoError(t, patientApp().Prepare(t.Context(), enqueuer))
	_, err = welcome.Enqueue(t.Context(), enqueuer, "bob", job.Delay(time.Hour))
	assert.NoError(t, err)
}

func TestDefinitions_ApplyTheFlags(t *testing.T) {
	file := mustCall(t, "-url", "amqp://user:password@localhost/shop", "definitions",
		"-dead", "failed", "-max-attempts", "0", "-max-delay", "1s", "-server-version", "3", "emails")
	assert.Contains(t, file, `"vhost": "shop"`)
	assert.Contains(t, file, `"name": "failed"`)
	assert.NotContains(t, file, "x-delivery-limit")
	assert.NotContains(t, file, "emails.retry.4s")

	for want, args := range map[string][]string{
		"name one queue":  {},
		"-max-attempts":   {"-max-attempts", "-1", "emails"},
		"-server-version": {"-server-version", "2", "emails"},
		"out of range":    {"-max-delay", "2000h", "emails"},
		"consumed queue":  {"-dead", "emails", "emails"},
	} {
		result := call(t, "", append([]string{"definitions"}, args...)...)
		assert.NotZero(t, result.code)
		assert.Empty(t, result.out)
		assert.Contains(t, result.errs, want)
	}
}
