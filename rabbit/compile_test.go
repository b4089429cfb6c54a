package rabbit

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
)

// What only one kind of queue can do is a field that only that kind has: the
// compiler refuses a QuorumQueue with a RetryPublisher.
func TestRetryPublisherIsOfClassicQueues(t *testing.T) {
	_, classic := reflect.TypeFor[ClassicQueue]().FieldByName("RetryPublisher")
	_, quorum := reflect.TypeFor[QuorumQueue]().FieldByName("RetryPublisher")
	assert.True(t, classic)
	assert.False(t, quorum)
}
