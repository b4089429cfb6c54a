// Package failover holds the failover tests of the SQL backends. They run every path to a database
// (consumers, publishers, outbox, relay, inbox and scheduler) against every fault, on PostgreSQL,
// MySQL and MariaDB. Further tests cover poolers, and reads that a replica answers. The package has no API.
package failover
