package mysql

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// Cancel locks the row first, but its DELETE can still time out on another lock, such as that of an
// index entry. The trigger raises that error twice; AUTO_INCREMENT survives the rollbacks.
func TestCancel_RetriesAfterALockTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		q := newQueue(t, db, sqlq.Standard("jobs", "main"))
		sqltest.Publish(t, q.Queue, "a")
		sqltest.Exec(t, &db.db, "CREATE TABLE tries (n INT AUTO_INCREMENT PRIMARY KEY)")
		sqltest.Exec(t, &db.db, fmt.Sprintf(`CREATE TRIGGER contended BEFORE DELETE ON jobs FOR EACH ROW BEGIN
			INSERT INTO tries VALUES (NULL);
			IF LAST_INSERT_ID() <= 2 THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = %d; END IF;
		END`, erLockWaitTimeout))

		require.NoError(t, q.Cancel(t.Context(), "1"))
		assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
		assert.Equal(t, 3, sqltest.One[int](t, &db.db, "SELECT n FROM tries"))
	})
}
