// Package fallback repeats a failed group of database operations in parts.
//
// Usually one part fails again, and its caller reports that error. If every part succeeds, the fault
// was in the group's own statement, and no caller sees it. This package logs that error.
package fallback

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/util/throttle"
)

var limits = throttle.Limits{Interval: time.Minute, MaxKeys: 256}

// Reports is the state that the groups of one database share. The zero value is ready to use.
type Reports struct {
	warnings, routine throttle.Keyed
	watcher           atomic.Pointer[func(*Group)]
}

func (r *Reports) reports() *Reports { return r }

// Database is a type that embeds [Reports], which adds nothing to its exported API.
type Database interface{ reports() *Reports }

// Watch lets a test see every warning about db, before throttling and whatever the logger. watch is
// called concurrently, and replaces an earlier function.
func Watch(db Database, watch func(*Group)) { db.reports().watcher.Store(&watch) }

// Group is a group that has failed. Its parts may be repeated concurrently. The methods of a nil
// Group run the parts and log nothing.
type Group struct {
	DB        Database
	Logger    *slog.Logger
	Operation string
	Table     string // empty if unknown
	Size      int    // the number of parts
	Err       error
	// Routine is true if a healthy system has such failures, as with a deadlock. They are logged at
	// the debug level, as is a group of one.
	Routine bool

	succeeded atomic.Int64
}

// Repeat runs all parts. parts reports whether each of them has succeeded.
func (g *Group) Repeat(parts func() bool) {
	if parts() && g != nil {
		g.log()
	}
}

// RepeatPart runs one part, for a group whose parts have different callers.
func (g *Group) RepeatPart(part func() bool) {
	if part() && g != nil && g.succeeded.Add(1) == int64(g.Size) {
		g.log()
	}
}

func (g *Group) log() {
	r := g.DB.reports()
	if g.Routine || g.Size < 2 {
		g.logThrottled(&r.routine, slog.LevelDebug)
		return
	}
	if watch := r.watcher.Load(); watch != nil {
		(*watch)(g)
	}
	g.logThrottled(&r.warnings, slog.LevelWarn,
		"hint", "nothing is lost, but throughput is lower; if this repeats and no trigger or server limit explains the error, report it as a bug")
}

func (g *Group) logThrottled(counts *throttle.Keyed, level slog.Level, more ...any) {
	total, allow := counts.Add(g.Operation+" "+g.Table, 1, limits)
	if !allow {
		return
	}
	args := []any{"operation", g.Operation}
	if g.Table != "" {
		args = append(args, "table", g.Table)
	}
	args = append(args, "parts", g.Size, "total", total, "error", g.Err)
	g.Logger.Log(context.Background(), level, "group failed but its parts succeeded", append(args, more...)...)
}
