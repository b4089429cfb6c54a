// Package engine implements queues on SQL tables. Applications do not need it: they use
// [github.com/settlemq/settle/sqlq] and one of the packages postgres, mysql and sqlite.
//
// The engine is for authors of another database package. A database package supplies:
//
//   - a [Dialect], which writes the SQL, or a [Server] if the database supports concurrent writers;
//   - a [DB], which runs statements on a driver. [SQL] implements it for database/sql.
//
// It puts both into a [Database] and creates queues from that:
//
//	db := &engine.Database{Dialect: dialect, DB: pool, Durable: pool}
//	jobs := engine.NewQueue(db, sqlq.Standard("jobs", "emails"))
//
// CONTRIBUTING.md describes the steps for a new database.
//
// # Layers
//
// This package implements publishing, and builds on the layers below. Most of its types are
// aliases, whose fields and methods are documented with their definitions:
//
//   - [github.com/settlemq/settle/sqlq/internal/driver] runs statements ([DB], [Execer]).
//   - [github.com/settlemq/settle/sqlq/internal/schema] generates them ([Dialect], [Layout]).
//   - [github.com/settlemq/settle/sqlq/internal/consume] claims and settles rows ([Database]).
//   - [github.com/settlemq/settle/sqlq/internal/admin] finds, changes, counts and purges rows.
//
// Each layer may import those listed before it, and none imports a database driver. Database packages
// use the layers only through the engine.
package engine
