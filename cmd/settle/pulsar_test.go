package main

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/testkit/services"
)

func TestPublish_ToNewPulsarTopicNeedsAllowUnknown(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Pulsar)
	token := services.PulsarToken(t)
	topic := services.PulsarTopic(uniqueName())
	assert.NotZero(t, call(t, "m", "-url", url, "-token", token, "publish", topic).code)
	_, err := services.CallPulsar(t, services.Pulsar, http.MethodGet, "persistent/"+topic+"/stats", nil)
	assert.Error(t, err, "the topic was created")

	assert.Zero(t, call(t, "m", "-url", url, "-token", token, "publish", "-allow-unknown", topic).code)
	_, err = services.CallPulsar(t, services.Pulsar, http.MethodDelete, "persistent/"+topic+"?force=true", nil)
	assert.NoError(t, err)
}
