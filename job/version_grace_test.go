package job

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// During a long canary deploy, old workers keep seeing a job that new workers advance in between.
func TestVersion_GraceBeginsAgainAfterProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var old unknownTypes
		d := &settle.Delivery{ID: "1", Type: "chat", Attempt: 1, Snoozes: 1}
		deliver := func(revision int) settle.Action {
			time.Sleep(defaultGrace / 2)
			return old.awaitNewerWorker(d, 0, &newerVersionError{job: 2, worker: 1, revision: fmt.Sprint(revision)}).Action()
		}
		for revision := range 5 {
			assert.Equal(t, settle.ActionSnooze, deliver(revision))
		}
		assert.Equal(t, settle.ActionSnooze, deliver(4))
		assert.Equal(t, settle.ActionDeadLetter, deliver(4))
	})
}
