# A PostgreSQL primary and its asynchronous standby, for failover tests. A restart restores these roles.
variable=SETTLE_POSTGRES_CLUSTER suite=sid members='postgres-a postgres-b'
source "$scripts/services/kinds/cluster.sh"

service_install() { (load postgres-a && service_install); }

service_start() { (load postgres-a && service_start) && (load postgres-b && service_start); }

service_stop() { each stop; }

service_restart() { service_stop && service_start; }
