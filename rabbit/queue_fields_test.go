package rabbit

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Only ClassicQueue has a RetryPublisher field, so setting it on a QuorumQueue does not compile.
func TestRetryPublisher_OnlyOnClassicQueue(t *testing.T) {
	_, classic := reflect.TypeFor[ClassicQueue]().FieldByName("RetryPublisher")
	_, quorum := reflect.TypeFor[QuorumQueue]().FieldByName("RetryPublisher")
	assert.True(t, classic)
	assert.False(t, quorum)
}
