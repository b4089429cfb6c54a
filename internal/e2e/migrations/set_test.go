//go:build !basic

package migrations

import (
	"errors"
	"testing"

	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/database"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

// One version table adopts existing tables, and then takes a new table, new columns and a step of a
// later release.
func TestCombine_GrowsUnderBothTools(t *testing.T) {
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB, sqltest.SQLite} {
		for name, format := range map[string]sqlq.Tool{"goose": sqlq.Goose, "golang-migrate": sqlq.GolangMigrate} {
			t.Run(kind+"/"+name, func(t *testing.T) {
				t.Parallel()
				ctx := t.Context()
				db, standard := open(t, kind, sqltest.NewDatabase(t, kind))
				store, err := database.NewStore(gooseDialects[kind], "settle_migrations")
				require.NoError(t, err)
				var tables []sqlq.Migrations
				// apply appends tables to the set. With adopt, it records the steps instead of running them.
				apply := func(adopt bool, more ...sqlq.Migrations) (last int) {
					tables = append(tables, more...)
					all, err := sqlq.Combine(tables...)
					require.NoError(t, err)
					last = all[len(all)-1].Version
					if format == sqlq.GolangMigrate {
						m := newMigrate(t, kind, db, all)
						if adopt {
							require.NoError(t, m.Force(last))
						} else {
							require.NoError(t, m.Up())
						}
						return last
					}
					provider, err := goose.NewProvider("", db, all.FS(format), goose.WithStore(store))
					require.NoError(t, err)
					_, err = provider.GetDBVersion(ctx)
					for i := 0; adopt && i < len(all); i++ {
						err = errors.Join(err, store.Insert(ctx, db, database.InsertRequest{Version: int64(all[i].Version)}))
					}
					require.NoError(t, err)
					_, err = provider.Up(ctx)
					require.NoError(t, err)
					return last
				}

				ctl := control.New(standard, control.Options{})
				box := outbox.New(standard, outbox.Standard("outbox"), outbox.Options{})
				require.NoError(t, errors.Join(standard.CreateTable(ctx), ctl.CreateTable(ctx)))
				last := apply(true, standard.Migrations(), ctl.Migrations())
				jobs := engine.NewQueue(standard.Database(), sqlq.Jobs("jobs", "main"))
				scheduler := &schedule.Scheduler{DB: standard}
				last = apply(false, jobs.Migrations().AddedAfter(last))
				apply(false, box.Migrations().AddedAfter(last), scheduler.Migrations().AddedAfter(last))
				tables[1] = append(tables[1], sqlq.Migration{Version: 50, Name: "later", Up: []string{"CREATE TABLE later (n integer)"}, Down: []string{"DROP TABLE later"}})
				apply(false)

				for _, diff := range []func() (string, error){func() (string, error) { return jobs.Diff(ctx) }, func() (string, error) { return box.Diff(ctx) }} {
					lacks, err := diff()
					require.NoError(t, err)
					assert.Empty(t, lacks)
				}
				_, err = scheduler.Status(ctx)
				assert.NoError(t, err)
				_, err = db.Exec("DELETE FROM later")
				assert.NoError(t, err)
			})
		}
	}
}

func TestCombine_RejectsInvalidArguments(t *testing.T) {
	one := sqlq.Migrations{{Version: 1, Up: []string{"SELECT 1"}}}
	set, err := sqlq.Combine(one, one)
	require.NoError(t, err)
	assert.Len(t, set, 1)
	for want, bad := range map[string]sqlq.Migrations{"invalid settings": nil, "in one call": set, "not a version of a set": one.AddedAfter(6)} {
		_, err := sqlq.Combine(bad)
		assert.ErrorContains(t, err, want)
	}
}
