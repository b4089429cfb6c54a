package reason

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOf(t *testing.T) {
	for cause, want := range map[string]string{
		"":                           "",
		"timeout":                    "timeout",
		"order 48151: no stock":      "order …: no stock",
		"the endpoint refuses: 404":  "the endpoint refuses: 404",
		"dial tcp 10.0.0.1:58214: x": "dial tcp 10.0.0.1:…: x",
		"no 8f14e45f-ceea-467f-a832-7f7d3a2b1c0d, sha256": "no …, sha256",
		"a\nb\xff":               "a\nb…",
		strings.Repeat("x", 999): strings.Repeat("x", maxReason),
	} {
		reason := Of(cause)
		assert.Equal(t, want, reason)
		assert.Contains(t, cause, Part(reason))
	}
}

func TestGroup_JoinsEmailAddresses(t *testing.T) {
	const ann = "mail to <ann@example.com>: bounced"
	const bob = "mail to <bob.2024+x@mail.example.org>: bounced"
	text, id := Group(ann)
	assert.Equal(t, "mail to <…@…>: bounced", text)
	assert.True(t, Has(bob, id))
	assert.True(t, Has(ann, ID(ann)))
	assert.False(t, Has(bob, ID(ann)), "the ID of a reason selects only that reason")
	assert.False(t, Has(ann, ID(text)))
	for _, cause := range []string{"user root@localhost denied", "module x@v1.2.3 not found", "order 48151: no stock"} {
		text, id := Group(cause)
		assert.Equal(t, Of(cause), text)
		assert.Equal(t, ID(text), id)
	}
}
