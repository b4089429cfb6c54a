// Package engine implements queues on SQL tables. Applications use [github.com/settlemq/settle/sqlq]
// and one of the packages postgres, mysql and sqlite. They need this package only for code that works
// with any database: each database's queue embeds a [Queue], and its transactions become an [Execer].
//
// # Layers
//
// This package implements publishing, and builds on the layers below. The fields and methods of its
// type aliases are documented with their definitions:
//
//   - [github.com/settlemq/settle/sqlq/internal/driver] runs statements ([DB], [Execer]).
//   - [github.com/settlemq/settle/sqlq/internal/schema] generates them.
//   - [github.com/settlemq/settle/sqlq/internal/database] owns the pool and its transactions ([Database]).
//   - [github.com/settlemq/settle/sqlq/internal/consume] claims and settles rows.
//   - [github.com/settlemq/settle/sqlq/internal/admin] finds, changes, counts and purges rows.
//
// Each layer may import those listed before it, and none imports a database driver.
package engine
