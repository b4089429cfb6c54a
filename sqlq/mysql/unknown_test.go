package mysql

import (
	"bytes"
	"database/sql"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
)

func wrapWith(t *testing.T, dsn string, o Options) *DB {
	pool, err := sql.Open("mysql", dsn)
	require.NoError(t, err)
	db, err := Wrap(pool, o)
	require.NoError(t, err)
	sqltest.FailOnFallback(t, &db.db)
	t.Cleanup(func() {
		_ = db.Close()
		_ = pool.Close()
	})
	return db
}

func TestPublish_LostCommitReplyIsUnconfirmed(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for name, open := range map[string]func(*testing.T, string) *DB{
			"Open": func(t *testing.T, dsn string) *DB { return openDSN(t, dsn, Options{}) },
			"Wrap": func(t *testing.T, dsn string) *DB { return wrapWith(t, dsn, Options{}) },
		} {
			t.Run(name, func(t *testing.T) {
				h := newTestDB(t, s)
				sqltest.LostCommitReply(t, &h.open(t, Options{}).db, h.dsn, func(dsn string) *engine.Database { return &open(t, dsn).db })
			})
		}
	})
}

// accountWith creates an account that has privileges on the home's database, and returns its DSN.
func accountWith(t *testing.T, h testDB, owner *DB, privileges string) string {
	sqltest.Exec(t, &owner.db, "CREATE USER "+h.name+" IDENTIFIED BY 'settle'")
	t.Cleanup(func() { sqltest.Exec(t, &owner.db, "DROP USER "+h.name) })
	sqltest.Exec(t, &owner.db, fmt.Sprintf("GRANT %s ON %s.* TO %[2]s", privileges, h.name))
	config, err := mysqldriver.ParseDSN(h.dsn)
	require.NoError(t, err)
	config.User = h.name
	config.Passwd = "settle"
	return config.FormatDSN()
}

func TestEnqueue_ReportsIDsThatAHiddenTriggerSets(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		table := sqlq.Standard("jobs", "main")
		owner := h.open(t, Options{})
		newQueue(t, owner, table)
		dsn := accountWith(t, h, owner, "SELECT, INSERT, UPDATE, DELETE")
		sqltest.Exec(t, &owner.db, "CREATE TABLE ids (n bigint AUTO_INCREMENT PRIMARY KEY)")
		for name, body := range map[string]string{
			"some rows":     "SET NEW.id = IF(NEW.msg_key = '1', (SELECT COALESCE(MAX(id), 0) + 900 FROM jobs), 0)",
			"from a ticket": "BEGIN INSERT INTO ids () VALUES (); SET NEW.id = LAST_INSERT_ID() + 100000; END",
		} {
			sqltest.Exec(t, &owner.db, "DELETE FROM jobs")
			_, err := owner.SQL().ExecContext(t.Context(), "CREATE TRIGGER x BEFORE INSERT ON jobs FOR EACH ROW "+body)
			require.NoError(t, err)
			for _, db := range []*DB{openDSN(t, dsn, Options{Logger: sqltest.Quiet}), wrapWith(t, dsn, Options{Logger: sqltest.Quiet})} {
				q := db.Queue(table)
				got, err := q.Enqueue(t.Context(), settle.Message{Key: "0"}, settle.Message{Key: "1"}, settle.Message{Key: "2"})
				require.NoError(t, err)
				for i, receipt := range got {
					info, err := q.Get(t.Context(), receipt.ID)
					if assert.NoError(t, err, "%s: %v", name, got) {
						assert.Equal(t, strconv.Itoa(i), info.Message.Key, name)
					}
				}
			}
			sqltest.Exec(t, &owner.db, "DROP TRIGGER x")
		}
	})
}

func TestSetRules_ShareCommitsOnlyIfTriggersAreVisible(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		table := sqlq.Standard("jobs", "main")
		owner := h.open(t, Options{})
		newQueue(t, owner, table)
		dsn := accountWith(t, h, owner, "SELECT, INSERT")
		var log bytes.Buffer
		shares := func(o Options) bool {
			o.Logger = slog.New(slog.NewTextHandler(&log, nil))
			db := openDSN(t, dsn, o)
			require.NoError(t, db.Queue(table).Publish(t.Context(), settle.Message{}))
			l, err := db.db.Layout(t.Context(), db.db.DB, table, "test")
			require.NoError(t, err)
			rules, err := database.ReadSetRules(t.Context(), &db.db, db.db.DB, l)
			require.NoError(t, err)
			return rules.Shares
		}
		assert.False(t, shares(Options{}))
		sqltest.Exec(t, &owner.db, "GRANT TRIGGER ON jobs TO "+h.name)
		assert.True(t, shares(Options{}))
		assert.False(t, shares(Options{IsolateCallers: true}))

		role := h.name + "_role"
		sqltest.Exec(t, &owner.db, "REVOKE TRIGGER ON jobs FROM "+h.name)
		sqltest.Exec(t, &owner.db, "CREATE ROLE "+role)
		t.Cleanup(func() { sqltest.Exec(t, &owner.db, "DROP ROLE "+role) })
		sqltest.Exec(t, &owner.db, "GRANT TRIGGER ON jobs TO "+role)
		sqltest.Exec(t, &owner.db, "GRANT "+role+" TO "+h.name)
		to := map[bool]string{false: " TO ", true: " FOR "}[s == services.MariaDB]
		sqltest.Exec(t, &owner.db, "SET DEFAULT ROLE "+role+to+h.name)
		assert.True(t, shares(Options{}), "through a role")
		assert.Equal(t, 1, strings.Count(log.String(), "grant it TRIGGER"), log.String())
	})
}

func TestGrantsTrigger_ReadsShowGrants(t *testing.T) {
	services.Extended(t)
	for grants, want := range map[string]bool{
		"GRANT USAGE ON *.* TO `u`@`%`":                                              false,
		"GRANT ALL PRIVILEGES ON *.* TO `u`@`%`":                                     true,
		"GRANT TRIGGER ON *.* TO `u`@`%`\nREVOKE TRIGGER ON `my_app`.* FROM `u`@`%`": false,
		"GRANT TRIGGER ON *.* TO `u`@`%`\nREVOKE TRIGGER ON `mysql`.* FROM `u`@`%`":  true,
		"GRANT SELECT, TRIGGER ON `my\\_app`.* TO `u`@`%`":                           true,
		`GRANT SELECT, TRIGGER ON "my%".* TO "u"@"%"`:                                true,
		"GRANT TRIGGER ON `my%`.* TO `u`@`%`\nGRANT SELECT ON `my_app`.* TO `u`@`%`": false,
		"GRANT TRIGGER ON `my`.* TO `u`@`%`":                                         false,
		"GRANT SELECT (`id`, `payload`), TRIGGER ON `my_app`.`jobs` TO `u`@`%`":      true,
		"GRANT TRIGGER ON `my_app`.`other` TO `u`@`%`":                               false,
		"GRANT ALL PRIVILEGES ON PROCEDURE `my_app`.`jobs` TO `u`@`%`":               false,
	} {
		assert.Equal(t, want, grantsTrigger(strings.Split(grants, "\n"), "my_app", "jobs"), grants)
	}
}
