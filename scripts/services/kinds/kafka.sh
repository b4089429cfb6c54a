# A Kafka node (broker and controller) from Maven Central, run by the machine's Java. The service's file sets: version and
# port. A node of a cluster also sets node (its ID) and voters.
#
#   port     no authentication; every operation is allowed
#   port+1   the controller
#   port+2   SASL: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, and OAUTHBEARER with unsigned tokens
#   port+3   TLS; a client certificate is optional, and its common name is the user
#   port+4   SASL over TLS
#   port+5   like port, but clients are directed to port+9, where a test puts a proxy
#   port+6   in a container only: traffic between nodes
#
# The user "settle" may do everything. The user "guest", and any other subject of a token, may do nothing without an ACL.
# The password of a user is its name followed by "-secret".

source "$scripts/services/lib/java.sh"

service_install() {
  needs_install kafka_2.13 || return 0
  host_tool openssl openssl
  maven_fetch "$cache/kafka-$version" "Kafka $version (about 50 MB)" "
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>$version</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
  </dependencies>"
}

# service_prepare writes the files that the server reads, for a container too.
service_prepare() {
  [[ -e $home/server.pem ]] || make_certificates >"$home/certificates.log" 2>&1 ||
    die "$name: cannot create the certificates; see $home/certificates.log"
  write_configuration
  # See kinds/pulsar.sh for the compiler settings and the file "fast".
  local frugal=
  rm -f "$home/fast"
  if [[ -z ${SETTLE_DURABLE:-} ]]; then
    frugal='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC'
    touch "$home/fast"
  fi
  cat >"$home/run.sh" <<EOT
java="java -Xms128m -Xmx512m $frugal -Dorg.slf4j.simpleLogger.showDateTime=true"
[ -e data/meta.properties ] || \$java -cp "\$1/*" kafka.tools.StorageTool format -t c2V0dGxlLXRlc3Qta2Fma2E -c "$srv/server.properties" \\
  $(for user in settle guest; do for bits in 256 512; do printf -- "--add-scram 'SCRAM-SHA-$bits=[name=$user,password=$user-secret]' "; done; done) || exit
exec \$java -cp "\$1/*" kafka.Kafka "$srv/server.properties"
EOT
  chmod 644 "$home"/{run.sh,server.properties,*.pem}
}

service_start() {
  running broker && return 0
  free $(seq "$port" "$((port + 5))")
  # Data of a broker that never came up could keep the next one from coming up.
  [[ -e $home/made ]] || rm -rf "$home/data"
  install -d "${owner[@]}" -m 755 "$home/data"
  service_prepare
  spawn broker "${place[@]}" "${as_account[@]}" sh "$srv/run.sh" "$srv/lib"
  wait_for 300 broker grep -q 'Kafka Server started' "$home/broker.log"
  touch "$home/made"
}

# make_certificates creates a certificate authority, the server's certificate, and a client certificate for "guest".
make_certificates() (
  cd "$home" || exit
  local key=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -x509 -days 3650)
  local signed=(-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE)
  openssl req "${key[@]}" -subj '/CN=settle test CA' -keyout ca.key -out ca.pem &&
    openssl req "${key[@]}" "${signed[@]}" -subj /CN=guest -keyout guest.key -out guest.crt &&
    openssl req "${key[@]}" "${signed[@]}" -subj /CN=kafka -addext subjectAltName=IP:127.0.0.1 -keyout server.key -out server.crt &&
    cat guest.key guest.crt >guest.pem && cat server.key server.crt >server.pem
)

write_configuration() {
  local replicas=1 in_sync=1 listener security=org.apache.kafka.common.security
  [[ -z ${voters:-} ]] || replicas=3 in_sync=2
  local common="PLAINTEXT://127.0.0.1:$port,SASL://127.0.0.1:$((port + 2)),TLS://127.0.0.1:$((port + 3)),SASLTLS://127.0.0.1:$((port + 4))"
  local bind=127.0.0.1 quorum=${voters:-1@127.0.0.1:$((port + 1))} inter_broker=PLAINTEXT internal=
  if [[ $docker == yes ]]; then
    # A published port does not reach the container's loopback interface, and neither do the other nodes.
    bind= # all interfaces
    quorum=1@$name:$((port + 1))
    [[ -z ${voters:-} ]] || quorum=$(sed 's/1@[^:]*/1@kafka-a/; s/2@[^:]*/2@kafka-b/; s/3@[^:]*/3@kafka-c/' <<<"$voters")
    inter_broker=INTERNAL
    internal=,INTERNAL://$name:$((port + 6))
  fi
  cat >"$home/server.properties" <<EOT
process.roles=broker,controller
node.id=${node:-1}
controller.quorum.voters=$quorum
controller.listener.names=CONTROLLER
inter.broker.listener.name=$inter_broker
listeners=${common//127.0.0.1/$bind},PROXIED://$bind:$((port + 5)),CONTROLLER://$bind:$((port + 1))$internal
advertised.listeners=$common,PROXIED://127.0.0.1:$((port + 9))$internal
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,PROXIED:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_PLAINTEXT,TLS:SSL,SASLTLS:SASL_SSL${internal:+,INTERNAL:PLAINTEXT}
log.dirs=data
auto.create.topics.enable=false
default.replication.factor=$replicas
min.insync.replicas=$in_sync
offsets.topic.replication.factor=$replicas
offsets.topic.num.partitions=4
transaction.state.log.replication.factor=$replicas
transaction.state.log.min.isr=$in_sync
transaction.state.log.num.partitions=1
group.initial.rebalance.delay.ms=0
group.min.session.timeout.ms=1000
group.consumer.min.session.timeout.ms=1000
group.consumer.min.heartbeat.interval.ms=100
group.consumer.heartbeat.interval.ms=500
log.initial.task.delay.ms=1000
log.retention.check.interval.ms=1000
log.segment.delete.delay.ms=1000
log.cleaner.backoff.ms=1000
log.cleaner.dedupe.buffer.size=8388608
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:settle
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
ssl.keystore.type=PEM
ssl.keystore.location=$srv/server.pem
ssl.truststore.type=PEM
ssl.truststore.location=$srv/ca.pem
ssl.client.auth=requested
ssl.principal.mapping.rules=RULE:^CN=(.*)\$/\$1/
EOT
  for listener in listener.name.sasl listener.name.sasltls; do
    cat <<EOT
$listener.plain.sasl.jaas.config=$security.plain.PlainLoginModule required user_settle="settle-secret" user_guest="guest-secret";
$listener.scram-sha-256.sasl.jaas.config=$security.scram.ScramLoginModule required;
$listener.scram-sha-512.sasl.jaas.config=$security.scram.ScramLoginModule required;
$listener.oauthbearer.sasl.jaas.config=$security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="settle";
EOT
  done >>"$home/server.properties"
}

service_version() { jar_version kafka_2.13; }

service_runs() { running broker; }

service_stop() { halt broker TERM 20; }

service_restart() { service_stop && service_start; }

service_kill() { kill_hard broker; }

service_ctl() { die "$name has no client for ctl: use any Kafka client on 127.0.0.1:$port"; }

service_env() {
  local prefix=${variable%_ADDR}
  echo "$variable=127.0.0.1:$port"
  echo "${prefix}_SASL_ADDR=127.0.0.1:$((port + 2))"
  echo "${prefix}_TLS_ADDR=127.0.0.1:$((port + 3))"
  echo "${prefix}_SASL_TLS_ADDR=127.0.0.1:$((port + 4))"
  echo "${prefix}_PROXIED_ADDR=127.0.0.1:$((port + 5))"
  echo "${prefix}_PROXY_ADDR=127.0.0.1:$((port + 9))"
  echo "${prefix}_FILES=$home"
}
