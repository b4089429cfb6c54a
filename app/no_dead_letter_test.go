package app_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
)

func TestNoDeadLetter_StartsBesideKeepDead(t *testing.T) {
	a, log := migrated(t, openSQLite(t), app.Config{KeepDead: 30 * 24 * time.Hour})
	a.Queue("clicks", 1, app.With(settle.Options{DeadLetter: settle.NoDeadLetter}))
	start(t, a.Run)
	assert.Contains(t, log.await(t, "dead_letter="+settle.NoDeadLetter), "keep_dead=unlimited")
}
