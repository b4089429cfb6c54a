package sqlite

import "database/sql"

// modernc.org/sqlite scans an empty BLOB as nil up to version 1.62, and as an empty slice after it.
// This file keeps it nil, because programs see the difference: a nil body is a Kafka tombstone. Empty
// TEXT is an empty slice in every version, and must not become a tombstone.

// nilBlobRows scans an empty BLOB into a []byte as nil.
type nilBlobRows struct{ *sql.Rows }

func (r nilBlobRows) Scan(dest ...any) error {
	if err := r.Rows.Scan(dest...); err != nil {
		return err
	}
	for i, d := range dest {
		value, ok := d.(*[]byte)
		if !ok || *value == nil || len(*value) > 0 {
			continue
		}
		blob, err := r.isBlob(i, len(dest))
		if err != nil {
			return err
		}
		if blob {
			*value = nil
		}
	}
	return nil
}

// isBlob scans the current row again, because in SQLite each value has its own type.
func (r nilBlobRows) isBlob(column, columns int) (bool, error) {
	values := make([]any, columns)
	dest := make([]any, columns)
	for i := range values {
		dest[i] = &values[i]
	}
	err := r.Rows.Scan(dest...)
	_, blob := values[column].([]byte)
	return blob, err
}
