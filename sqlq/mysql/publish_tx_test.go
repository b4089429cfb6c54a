package mysql

import (
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Values that a column would reject, or truncate outside strict mode, fail validation before
// anything is written. The caller's transaction can still commit.
func TestPublishTx_InvalidMessageKeepsTxUsable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	long := strings.Repeat("é", 21)
	for _, c := range []struct {
		name, ddl string
		more      map[string]settle.Message
	}{
		{"short columns", "id varchar(40) PRIMARY KEY, kind varchar(20), k varchar(20), level smallint unsigned, body json, head json", map[string]settle.Message{
			"an ID that is too long":   {ID: long + long},
			"a key that is too long":   {Key: long},
			"a group that is too long": {To: long},
			"a body that is no JSON":   {Body: []byte("{")},
			"a priority that is high":  {Priority: 1 << 16},
			"a priority below zero":    {Priority: -1},
		}},
		{"narrow types", "id varchar(36) PRIMARY KEY, kind enum('calm', 'it''s'), k int, level int, body tinyblob, head text", map[string]settle.Message{
			"a group that is none":    {To: "angry"},
			"a key that is no number": {Key: "a"},
			"a body that is too long": {Body: make([]byte, 256)},
		}},
		{"small character sets", "id varchar(36) PRIMARY KEY, kind varchar(20) CHARACTER SET latin1, k varchar(20) CHARACTER SET utf8mb3, level int, body tinytext, head text", map[string]settle.Message{
			"a group that is lacking": {To: "Łódź"},
			"a key that is lacking":   {Key: "😀"},
			"a body that is too long": {Body: []byte(strings.Repeat("é", 128))},
			"a body that is no text":  {Body: []byte("\xff")},
		}},
	} {
		eachServer(t, func(t *testing.T, s services.Service) {
			t.Run(c.name, func(t *testing.T) {
				db := openFresh(t, s, Options{})
				sqltest.Exec(t, &db.db, "CREATE TABLE own ("+c.ddl+") CHARACTER SET utf8mb4")
				q := db.Queue(sqlq.Table{Name: "own", ID: "id", Payload: "body", Group: "kind", GroupValue: "calm", Priority: "level", Key: "k", Headers: "head", Form: sqlq.RowLock{}})
				all := sqltest.InvalidMessages()
				maps.Copy(all, c.more)
				tx, err := db.SQL().BeginTx(t.Context(), nil)
				require.NoError(t, err)
				defer func() { _ = tx.Rollback() }()
				good := sqltest.RejectsInvalidMessages(t, q.Queue, Tx(tx), all)
				require.NoError(t, tx.Commit())
				assert.Equal(t, good, sqltest.One[int](t, &db.db, "SELECT count(*) FROM own"))
			})
		})
	}
}

// If the server rejects a message in the caller's transaction, only that message fails.
func TestPublishTx_RejectedMessageKeepsTxUsable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for name, rule := range sqltest.PublishInTxTests {
			t.Run(name, func(t *testing.T) {
				db := openFresh(t, s, Options{})
				rule(t, &db.db, func(t testing.TB) (engine.Execer, func() error) {
					tx, err := db.SQL().BeginTx(t.Context(), nil)
					require.NoError(t, err)
					t.Cleanup(func() { _ = tx.Rollback() })
					return Tx(tx), tx.Commit
				})
			})
		}
	})
}
