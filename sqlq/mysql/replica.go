package mysql

import "github.com/settlemq/settle/sqlq/internal/driver"

// This file keeps reads away from a replica behind a proxy.

// OnPrimary returns the steps of a transaction that runs reads on the primary, or fails. Proxies send a
// read-write transaction to the primary, and a read-only server rejects its start.
func (dialect) OnPrimary(reads []driver.Step) []driver.Step {
	return append([]driver.Step{{SQL: start + " READ WRITE"}}, reads...)
}

// ReadOnly reports whether err comes from a read-only server or session.
func (dialect) ReadOnly(err error) bool { return isReadOnly(err) }

// ReplicaCheck returns a query that is true on a read-only server. Newer versions of MariaDB have a text in
// read_only, and Aurora's readers set only innodb_read_only.
func (dialect) ReplicaCheck() string {
	return "SELECT CONCAT(@@read_only) NOT IN ('0', 'OFF') OR CONCAT(@@innodb_read_only) NOT IN ('0', 'OFF')"
}

// PrimaryCheck is like ReplicaCheck. It locks nothing, but proxies take it for a write.
func (d dialect) PrimaryCheck() string { return d.ReplicaCheck() + " FOR UPDATE" }

// ReplicaFix names the settings that keep reads on the primary.
func (dialect) ReplicaFix() string {
	return "route all statements to the primary: in ProxySQL, add a query rule for this user with the writer's hostgroup; in MaxScale, use readconnroute with router_options=master"
}
