package mysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	mysqldriver "github.com/go-sql-driver/mysql"
)

// This file decides how a statement's values reach the server. The driver itself gets them inlined, which
// saves round trips. A wrapper of the driver, as for tracing, may record the text of each statement, so it
// gets all text and bytes as parameters.

// querier is the common part of sql.DB, sql.Conn and sql.Tx.
type querier interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// sender sends statements on a pool, a connection or a transaction.
type sender struct {
	querier
	multi     bool  // it accepts several statements in one text; never with binds
	binds     bool  // values are sent as parameters
	maxPacket int64 // the session's max_allowed_packet; 0 if unknown
}

// isWrapped reports whether a *sql.DB may use a wrapper of the driver. db is a reflect.Value, because a
// *sql.Tx keeps its pool in a private field. DB.Driver would not reveal a wrapped connector.
func isWrapped(db reflect.Value) bool {
	if db.Kind() != reflect.Pointer || db.Type() != reflect.TypeFor[*sql.DB]() || db.IsNil() {
		return true
	}
	field := db.Elem().FieldByName("connector")
	if field.Kind() != reflect.Interface || field.Elem().Kind() != reflect.Pointer {
		return true
	}
	of := field.Elem().Type().Elem()
	return of != reflect.TypeFor[connector]() && of.PkgPath() != driverPackage
}

// txSender returns the sender of a caller's transaction.
func txSender(tx *sql.Tx) sender {
	return sender{querier: tx, binds: isWrapped(reflect.ValueOf(tx).Elem().FieldByName("db"))}
}

// statements returns what to send for a text and its arguments.
func (s sender) statements(ctx context.Context, text string, args []any) ([]statement, error) {
	form := inlined
	if s.binds {
		form = bound
	}
	all, err := expand(text, args, form)
	if slices.ContainsFunc(all, func(one statement) bool { return one.needsUTF8 }) {
		const ask = "SELECT @@character_set_client = 'utf8mb4' AND @@character_set_connection = 'utf8mb4'"
		var isUTF8 bool
		if err := s.QueryRowContext(ctx, ask).Scan(&isUTF8); err != nil {
			return nil, errors.Join(errNotSent, err)
		}
		if !isUTF8 {
			all, err = expand(text, args, boundASCII)
		}
	}
	if err != nil {
		return nil, errors.Join(errNotSent, err)
	}
	if s.multi {
		all = []statement{{text: strings.Join(textsOf(all), ";\n")}}
	}
	for _, one := range all {
		if err := s.checkSize(ctx, one); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// checkSize rejects a statement that exceeds the server's packet limit. The driver knows that limit only in
// the pools of Open. The server would close the connection, which looks like an outage.
func (s sender) checkSize(ctx context.Context, one statement) error {
	const paramOverhead = 16
	size := len(one.text) + 2 // as in the driver: a command byte precedes the text
	for _, param := range one.params {
		size += len(param.(string)) + paramOverhead
	}
	if s.maxPacket == 0 && size > maxText {
		if err := s.QueryRowContext(ctx, "SELECT @@max_allowed_packet").Scan(&s.maxPacket); err != nil {
			return errors.Join(errNotSent, err)
		}
	}
	if s.maxPacket > 0 && int64(size) > s.maxPacket {
		return fmt.Errorf("the statement has %d bytes, but max_allowed_packet is %d: %w", size, s.maxPacket, mysqldriver.ErrPktTooLarge)
	}
	return nil
}
