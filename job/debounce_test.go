package job_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

func TestDebounceUpTo_SetsMaxWait(t *testing.T) {
	m, err := job.Define[int]("index").Message(1, job.DebounceUpTo("7", time.Second, time.Minute))
	require.NoError(t, err)
	assert.Equal(t, settle.Unique{Key: "index:7", Replace: true, MaxWait: time.Minute}, m.Unique)
	assert.Equal(t, time.Second, m.Delay)
}
