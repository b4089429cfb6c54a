package reason

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestGroup_JoinsEmailAddresses(t *testing.T) {
	const ann = "mail to <ann@example.com>: bounced"
	const bob = "mail to <bob.2024+x@mail.example.org>: bounced"
	text, id := Group(ann)
	assert.Equal(t, "mail to <…@…>: bounced", text)
	assert.True(t, Has(bob, id))
	for _, cause := range []string{"user root@localhost denied", "module x@v1.2.3 not found"} {
		text, _ := Group(cause)
		assert.Equal(t, cause, text)
	}
}
