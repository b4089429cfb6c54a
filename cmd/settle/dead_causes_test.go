package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

func TestCause_ShowsTheEndOfALongError(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	for i, end := range []string{"status 403", "status 403", "timeout"} {
		cause := fmt.Sprintf(`Get "https://files.example/a?signature=%s": %s`, strings.Repeat("x", 3000+i), end)
		s.addFailed(settle.Message{To: "orders.dead"}, cause)
	}
	list := s.run("dead list orders.dead")
	assert.Regexp(t, `\n +2 +Get "https://files.example/a\?…": status 403 .*\n +1 +Get .*x…x+": timeout `, list.out)
	_, hint, _ := strings.Cut(list.errs, "redrive -cause-id ")
	assert.Contains(t, s.run("dead delete -dry-run -cause-id "+hint[:10]+" orders.dead").out, "2 dead letters")
}
