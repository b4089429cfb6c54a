package settle

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestHeaders(t *testing.T) {
	h := Headers{"text": "a", "bytes": []byte("b"), "number": int32(3), "nil": nil}
	assert.Equal(t, "a", h.Get("text"))
	assert.Equal(t, "b", h.Get("bytes"))
	assert.Equal(t, "3", h.Get("number"))
	assert.Empty(t, h.Get("nil"))
	assert.Empty(t, Headers(nil).Get("absent"))
	c := h.Clone()
	c["text"] = "changed"
	assert.Equal(t, "a", h.Get("text"))
	assert.Nil(t, Headers(nil).Clone())
}
