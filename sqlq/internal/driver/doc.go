// Package driver runs SQL statements. It defines the interfaces that a database driver implements
// ([DB], [Conn], [Tx], [Execer]), their adapter for database/sql, statement time limits, and the
// [Gate] that serializes writers on a single-writer database.
//
// It is the lowest layer below sqlq and knows nothing of queues or dialects. It may import only
// the standard library and the helpers in the module's internal directory.
//
// A turn is the lock that lets either a statement or a keep-alive ping use a transaction (idle.go).
package driver
