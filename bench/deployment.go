package main

import (
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// deployment is a database server as a service opens it, with settle's default pools.
type deployment struct {
	control.DB
	queue func(sqlq.Table) deployedQueue
	pool  *pgxpool.Pool // for the application's transactions; PostgreSQL only
	close func() error
}

// deployedQueue adds the methods that a service uses to sqlq.Queue.
type deployedQueue interface {
	sqlq.Queue
	schedule.Target
	Retention(sqlq.Retention) settle.Service
}

func deployPostgres(dsn string, notify bool) (*deployment, error) {
	db, err := postgres.Open(dsn, postgres.Options{Notify: notify})
	if err != nil {
		return nil, err
	}
	queue := func(t sqlq.Table) deployedQueue { return db.Queue(t) }
	return &deployment{DB: db, queue: queue, pool: db.Pool(), close: db.Close}, nil
}

func deployMySQL(dsn string, _ bool) (*deployment, error) {
	db, err := mysql.Open(dsn, mysql.Options{})
	if err != nil {
		return nil, err
	}
	queue := func(t sqlq.Table) deployedQueue { return db.Queue(t) }
	return &deployment{DB: db, queue: queue, close: db.Close}, nil
}
