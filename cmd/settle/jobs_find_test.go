package main

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

func TestJobsList_ShowsARowIDBeforeItSearches(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	id := s.enqueue(s.orders, 1, settle.Message{Body: []byte("wanted"), Delay: time.Hour})[0]
	s.enqueue(s.orders, 1100, settle.Message{})
	twin := s.enqueue(s.orders, 1, settle.Message{ID: id})[0]
	list := func(more ...string) []string {
		return append([]string{"-url", s.url, "jobs", "list", "-id", id}, more...)
	}

	stopped := call(t, "", list("-timeout", "1ns")...)
	assert.Equal(t, exitPartial, stopped.code, stopped.errs)
	assert.Equal(t, 1, strings.Count(stopped.out, "wanted"))

	assert.Equal(t, []string{id, twin}, jobIDs(t, list("-timeout", "1h")...))
	assert.Equal(t, 1, strings.Count(call(t, "", list("-timeout", "1h")...).out, "STATE"), "a script gets one table")
	assert.Equal(t, []string{twin}, jobIDs(t, list("-timeout", "1h", "-state", "ready")...))
	assert.Empty(t, jobIDs(t, list("-timeout", "1h", "-type", "other")...))

	first := call(t, "", list("-timeout", "1h", "-limit", "1")...)
	assert.Contains(t, first.out, "wanted")
	after := regexp.MustCompile(`-after (\S+)`).FindStringSubmatch(first.errs)
	require.NotNil(t, after, first.errs)
	assert.Equal(t, []string{twin}, jobIDs(t, list("-timeout", "1h", "-after", strings.Trim(after[1], "'"))...))
}

func TestJobsList_NamesTheIndexThatAStoppedSearchLacks(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, 1100, settle.Message{})
	id := s.enqueue(s.orders, 1, settle.Message{Key: "ann"})[0]
	search := []string{"-url", s.url, "jobs", "list", "-key", "ann", "-state", "ready", "-timeout", "1ns"}

	stopped := call(t, "", search...)
	assert.Equal(t, exitPartial, stopped.code)
	assert.Contains(t, stopped.errs, "1024 rows")
	index := regexp.MustCompile(`\((CREATE INDEX .*)\), raise`).FindStringSubmatch(stopped.errs)
	require.NotNil(t, index, stopped.errs)

	s.exec("%s", index[1])
	assert.Equal(t, []string{id}, jobIDs(t, search...))
}
