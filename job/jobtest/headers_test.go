package jobtest_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

func TestDelivery_HasTheHeaderTypesOfATable(t *testing.T) {
	d := jobtest.Delivery(t, job.Define[string]("typed.headers"), "", job.Header("int", 7), job.Header("float", float32(0.5)),
		job.Header("list", []int{1}), job.Header("text", []byte("a")), job.Header("binary", []byte{0xff}))
	assert.Equal(t, settle.Headers{"int": int64(7), "float": 0.5, "list": []any{int64(1)}, "text": "a", "binary": []byte{0xff}}, d.Headers)
}
