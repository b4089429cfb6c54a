package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
)

func TestWithGuard_FollowsTheCreationOrFails(t *testing.T) {
	creation := sqlq.Migration{Up: []string{"CREATE TABLE jobs (\n id)", "SELECT guard"}}

	script, err := withGuard(sqlq.SQL([]string{"CREATE TABLE jobs (\n id, key)", "CREATE INDEX claim"}), creation)
	require.NoError(t, err)
	assert.Equal(t, sqlq.SQL([]string{"CREATE TABLE jobs (\n id, key)", "SELECT guard", "CREATE INDEX claim"}), script)

	_, err = withGuard(sqlq.SQL([]string{"create table jobs (\n id)"}), creation)
	assert.ErrorContains(t, err, "cannot add the check")
}
