package mysql

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// A cause that does not fit its column never fails a settlement. Characters that the column's
// character set lacks are replaced, and the text is truncated to the column's length in characters
// or bytes.
func TestCause_IsAdaptedToItsColumn(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		for _, c := range []struct {
			column, cause string
			length        int
		}{
			{"varchar(50) CHARACTER SET latin1", "?ód? ? ", 50},
			{"varchar(50) CHARACTER SET latin2", "Łódź ? ", 50},
			{"varchar(50) CHARACTER SET utf8mb3", "Łódź ? ", 50},
			{"varchar(50) CHARACTER SET utf8mb4", "Łódź 😀 ", 50},
			{"tinytext CHARACTER SET utf8mb4", "Łódź 😀 ", 137}, // of 255 bytes
			{"varchar(50) CHARACTER SET gbk", "", 0},           // the library does not know which characters gbk lacks
		} {
			sqltest.Exec(t, &db.db, "ALTER TABLE jobs MODIFY cause "+c.column)
			sqltest.DeadLettersAmongAcks(t, &db.db, q.Queue, errors.New(strings.Repeat("Łódź 😀 ", 60)))
			got := sqltest.One[string](t, &db.db, "SELECT CONVERT(min(cause) USING utf8mb4) FROM jobs")
			if c.length > 0 {
				assert.True(t, strings.HasPrefix(got, c.cause), "%s: %q", c.column, got)
				assert.InDelta(t, c.length, len([]rune(got)), 3, "%s: %q", c.column, got)
			}
			sqltest.Exec(t, &db.db, "DELETE FROM jobs")
		}
	})
}
