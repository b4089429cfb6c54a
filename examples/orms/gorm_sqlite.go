package orms

import (
	gormsqlite "gorm.io/driver/sqlite"
	"gorm.io/gorm"

	"github.com/settlemq/settle/sqlq/sqlite"
)

// NewGORMOnSQLite opens GORM on settle's pool. [GORM.Order] then enqueues in a GORM transaction.
//
// GORM's own dialect works without cgo if it gets an open pool. Do not import
// github.com/glebarez/sqlite, which registers a second driver named sqlite. GORM's
// TranslateError does not recognize this driver's errors, so check their Code method instead.
func NewGORMOnSQLite(db *sqlite.DB) (GORM, error) {
	orm, err := gorm.Open(gormsqlite.New(gormsqlite.Config{Conn: db.SQL()}), &gorm.Config{})
	return GORM{orm}, err
}
