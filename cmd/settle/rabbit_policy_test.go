package main

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

func TestRabbit_StatusChecksPolicies(t *testing.T) {
	api := services.RabbitManagementURL(t)
	send := func(method, path, body string) {
		request, err := http.NewRequest(method, api+"/api/"+path, strings.NewReader(body))
		require.NoError(t, err)
		request.Close = true
		request.Header.Set("Content-Type", "application/json")
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Less(t, response.StatusCode, 300, path)
	}
	vhost := uniqueName()
	send(http.MethodPut, "vhosts/"+vhost, "{}")
	defer send(http.MethodDelete, "vhosts/"+vhost, "")
	send(http.MethodPut, "policies/"+vhost+"/tidy", `{"pattern":".*","definition":{"expires":3600000}}`)
	send(http.MethodPut, "queues/"+vhost+"/orders", `{"durable":true}`)
	url := services.RabbitURLIn(t, services.Rabbit, vhost)

	a := call(t, "", "-url", url, "-management-url", api, "status", "-check", "orders")
	assert.NotZero(t, a.code)
	assert.Contains(t, a.out, `policy "tidy" is unsafe`)
	assert.Contains(t, a.out, `'^(?!(orders)$).*(.*)'`)
	assert.NotContains(t, a.out+a.errs, "guest")

	a = call(t, "", "-url", url, "-management-url", strings.Replace(api, ":guest@", ":s3cret@", 1), "status", "-check", "orders")
	assert.Zero(t, a.code, a.errs)
	assert.Equal(t, 1, strings.Count(a.out+a.errs, "management API"))
	assert.NotContains(t, a.out+a.errs, "s3cret")
}
