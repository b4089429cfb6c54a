package schema

import (
	"cmp"
	"context"
	"fmt"
	"regexp"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file records the queue of a dead letter that moves to another group, so that a redrive can return it.

// OriginHeader holds that queue's group while the row is a dead letter. Handlers and listings do not see it.
const OriginHeader = "x-settle-dead-from"

// HeaderWriter changes a header in SQL. Without it, dead letters do not record their queue. Both methods
// return a new value for the Headers column ref, and leave a value unchanged that [DecodeHeaders] rejects.
type HeaderWriter interface {
	// WithHeader sets the named header to the text of a parameter.
	WithHeader(c Column, ref, name, param string) string
	// WithoutHeader removes the named header. The result is NULL if that was the only one.
	WithoutHeader(c Column, ref, name string) string
}

// ReadOriginSupport finds out whether statements may write [OriginHeader]. A column that the database
// restricts is left alone, so that a dead letter is never rejected because of that header.
func ReadOriginSupport(ctx context.Context, ex driver.Execer, l *Layout) error {
	if _, writes := l.d.(HeaderWriter); !writes || !l.Has(RoleHeaders) || l.Misfit(RoleHeaders, fmt.Sprintf("%q", l.GroupValue)) != nil {
		return nil
	}
	restricts, err := l.d.RestrictsUpdate(ctx, ex, l, l.Headers)
	if err != nil {
		return fmt.Errorf("checking the constraints on column %q: %w", l.Headers, err)
	}
	l.writesOrigin = !restricts
	return nil
}

// WritesOrigin returns the result of [ReadOriginSupport].
func WritesOrigin(l *Layout) bool { return l.writesOrigin }

// withOrigin returns the headers of a row that leaves :group as a dead letter.
func (l *Layout) withOrigin() string {
	c := l.Column(RoleHeaders)
	value := l.d.(HeaderWriter).WithHeader(c, l.Q(RoleHeaders), OriginHeader, ":group")
	if limit := cmp.Or(c.Length, c.Bytes); limit > 0 && limit < ampleHeaders {
		return fmt.Sprintf("CASE WHEN octet_length(%s) <= %d THEN %[1]s ELSE %[3]s END", value, limit, l.Q(RoleHeaders))
	}
	return value
}

// ampleHeaders is a column size that no headers reach.
const ampleHeaders = 1 << 30

// WithoutOrigin returns the headers of a redriven row. It requires [WritesOrigin].
func WithoutOrigin(l *Layout) string {
	c := l.Column(RoleHeaders)
	value := l.d.(HeaderWriter).WithoutHeader(c, l.Q(RoleHeaders), OriginHeader)
	if c.NotNull {
		return "COALESCE(" + value + ", '{}')"
	}
	return value
}

var validatesJSON = regexp.MustCompile(`(?i)^[\s(]*json_valid\s*\([^()]*\)[\s)]*$`)

// OnlyValidatesJSON reports whether the constraint accepts any JSON, like that of MariaDB's JSON type.
func (c Check) OnlyValidatesJSON() bool { return validatesJSON.MatchString(c.Condition) }
