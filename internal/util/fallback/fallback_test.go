package fallback

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// site is a database with its log.
type site struct {
	Reports
	log strings.Builder
}

func (s *site) group(operation string, size int) *Group {
	logger := slog.New(slog.NewTextHandler(&s.log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	return &Group{DB: s, Logger: logger, Operation: operation, Size: size, Err: errors.New("syntax")}
}

func succeed() bool { return true }
func fail() bool    { return false }

func TestGroup_LogsOnlyIfEveryPartSucceeds(t *testing.T) {
	var s site
	s.group("insert", 2).Repeat(fail)
	mixed := s.group("insert", 2)
	mixed.RepeatPart(fail)
	mixed.RepeatPart(succeed)
	good := s.group("insert", 2)
	good.RepeatPart(succeed)
	assert.Empty(t, s.log.String())
	good.RepeatPart(succeed)
	assert.Regexp(t, "level=WARN .* operation=insert parts=2 total=1 error=syntax", s.log.String())
}

func TestGroup_ThrottlesEachOperationAndLevel(t *testing.T) {
	var s site
	watched := 0
	Watch(&s, func(*Group) { watched++ })
	for range 3 {
		deadlock := s.group("insert", 2)
		deadlock.Routine = true
		deadlock.Repeat(succeed)
		s.group("claim", 1).Repeat(succeed)
		s.group("insert", 2).Repeat(succeed)
		s.group("renew", 2).Repeat(succeed)
	}
	assert.Equal(t, 2, strings.Count(s.log.String(), "level=DEBUG"))
	assert.Equal(t, 2, strings.Count(s.log.String(), "level=WARN"))
	assert.Equal(t, 6, watched)
}
