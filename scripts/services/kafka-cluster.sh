# Three Kafka 4.4 nodes that form one cluster: for the test in which a broker dies.
variable=SETTLE_KAFKA_CLUSTER members='kafka-a kafka-b kafka-c'
source "$scripts/services/kinds/cluster.sh"

service_install() {
  local member
  for member in $members; do (load "$member" && service_install) || return; done
}

service_prepare() { each prepare; }

service_start() { each start || die "not every node of $name started: see above"; }

service_stop() { each stop; }

service_restart() { each restart; }
