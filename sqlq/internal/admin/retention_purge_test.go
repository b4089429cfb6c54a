package admin

import (
	"testing"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/stretchr/testify/assert"
)

func TestRecordsDeadTime_RequiresTheClockInCustomStatements(t *testing.T) {
	for text, want := range map[string]bool{
		`UPDATE jobs SET queue = :dead, "at" = now() WHERE id = :id`:                    true,
		"UPDATE jobs SET `at` = UTC_TIMESTAMP(6) WHERE id = :id":                        true,
		"INSERT INTO dead (id, at) SELECT id, :now FROM jobs WHERE id = :id":            true,
		"INSERT INTO dead (id, at, died) SELECT id, at, now() FROM jobs WHERE id = :id": false,
		"INSERT INTO dead (id, at) SELECT id, created FROM jobs WHERE id = :id":         false,
		"UPDATE jobs SET queue = :dead, died_at = now() WHERE id = :id":                 false,
		"UPDATE jobs SET at = created, died = now() WHERE id = :id":                     false,
	} {
		table := schema.Table{Table: sqlq.Table{RetryAfter: "at", Statements: sqlq.Statements{DeadLetter: []string{text}}}}
		assert.Equal(t, want, recordsDeadTime(&table), text)
	}
}
