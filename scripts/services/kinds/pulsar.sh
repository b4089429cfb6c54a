# A Pulsar standalone broker from Maven Central, run by the machine's Java. The service's file sets: version, port (it
# uses port+1 for HTTP, and tells clients of the listener "proxied" to take port+9, where a test puts a proxy),
# and token=yes for one that asks for tokens.

source "$scripts/services/lib/java.sh"

service_install() {
  needs_install pulsar-broker || return 0
  maven_fetch "$cache/pulsar-$version" "Pulsar $version (about 200 MB)" "
  <dependencyManagement>
    <dependencies>
      <dependency><groupId>org.apache.pulsar</groupId><artifactId>pulsar</artifactId><version>$version</version><type>pom</type><scope>import</scope></dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency><groupId>org.apache.pulsar</groupId><artifactId>pulsar-broker</artifactId><version>$version</version></dependency>
  </dependencies>"
}

service_start() {
  running broker && return 0
  free "$port" "$((port + 1))"
  # Data of a broker that never came up would keep the next one from coming up.
  [[ -e $home/made ]] || rm -rf "$home/data"
  install -d "${owner[@]}" -m 755 "$home/data"
  [[ -z ${token:-} || -e $home/token ]] || make_tokens || die "$name: the tokens could not be made; see $home/tokens.log"
  write_configuration
  # Java's optimizing compiler takes more of the machine than it gives back to tests, and again after each restart.
  # Benchmarks (SETTLE_DURABLE) get the default settings, and refuse a running server that has the file "fast".
  local frugal=()
  rm -f "$home/fast"
  if [[ -z ${SETTLE_DURABLE:-} ]]; then
    frugal=(-XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=128m -XX:+UseSerialGC)
    touch "$home/fast"
  fi
  # The memory is bounded: under 192 MB of heap the broker dies or hangs (measured on 4.0.7).
  spawn broker "${place[@]}" "${as_account[@]}" java -Xms256m -Xmx512m -XX:MaxDirectMemorySize=256m "${frugal[@]}" "${opens[@]}" -cp "$srv/lib/*" \
    -Dio.netty.tryReflectionSetAccessible=true \
    -Dbookkeeper.metadata.bookie.drivers=org.apache.pulsar.metadata.bookkeeper.PulsarMetadataBookieDriver \
    -Dbookkeeper.metadata.client.drivers=org.apache.pulsar.metadata.bookkeeper.PulsarMetadataClientDriver \
    org.apache.pulsar.PulsarStandaloneStarter --config "$srv/standalone.conf" -nfw -nss \
    --bookkeeper-dir "$srv/data/bookie" --metadata-dir "$srv/data/metadata"
  wait_for 240 broker has_default_namespace
  touch "$home/made"
}

# What Pulsar and its libraries reach for in the JDK.
opens=()
for package in java.base/sun.net java.management/sun.management jdk.management/com.sun.management.internal \
  java.base/jdk.internal.platform java.base/java.nio java.base/jdk.internal.misc; do
  opens+=(--add-opens "$package=ALL-UNNAMED")
done

# make_tokens makes a key and two tokens: of the role "settle", which may do everything, and of "guest", which may do nothing.
make_tokens() {
  local tool=("${place[@]}" java -cp "$srv/lib/*" org.apache.pulsar.utils.auth.tokens.TokensCliUtils)
  {
    "${tool[@]}" create-secret-key --output "$srv/secret.key" && chmod 644 "$home/secret.key" &&
      "${tool[@]}" create --secret-key "file://$srv/secret.key" --subject guest >"$home/guest.token" &&
      "${tool[@]}" create --secret-key "file://$srv/secret.key" --subject settle >"$home/token.new" &&
      mv "$home/token.new" "$home/token"
  } >"$home/tokens.log" 2>&1
}

# By default the storage node takes nothing new once 95 % of the volume is gone, what is kept for root included: on a large
# one that is while gigabytes are free. Every new topic is then refused ("Not enough non-faulty bookies available").
write_configuration() {
  cat >"$home/standalone.conf" <<EOT
clusterName=standalone
brokerServicePort=$port
webServicePort=$((port + 1))
bindAddress=127.0.0.1
advertisedListeners=internal:pulsar://127.0.0.1:$port,proxied:pulsar://127.0.0.1:$((port + 9))
internalListenerName=internal
managedLedgerDefaultEnsembleSize=1
managedLedgerDefaultWriteQuorum=1
managedLedgerDefaultAckQuorum=1
acknowledgmentAtBatchIndexLevelEnabled=true
allowAutoTopicCreation=true
allowAutoTopicCreationType=non-partitioned
brokerDeleteInactiveTopicsEnabled=false
loadBalancerEnabled=false
journalSyncData=false
diskUsageThreshold=0.9999
diskUsageWarnThreshold=0.9999
allowLoopback=true
listeningInterface=lo
EOT
  [[ -z ${token:-} ]] || cat >>"$home/standalone.conf" <<EOT
authenticationEnabled=true
authorizationEnabled=true
authenticationProviders=org.apache.pulsar.broker.authentication.AuthenticationProviderToken
tokenSecretKey=file://$srv/secret.key
superUserRoles=settle
brokerClientAuthenticationPlugin=org.apache.pulsar.client.impl.auth.AuthenticationToken
brokerClientAuthenticationParameters=token:$(cat "$home/token")
EOT
}

# has_default_namespace: the broker has made public/default, the last thing it does when it starts.
has_default_namespace() (
  exec 3<>"/dev/tcp/127.0.0.1/$((port + 1))" &&
    printf 'GET /admin/v2/namespaces/public HTTP/1.0\r\nHost: localhost\r\n%s\r\n' "${token:+Authorization: Bearer $(cat "$home/token")$'\r\n'}" >&3 &&
    timeout 5 cat <&3 | grep -q '"public/default"'
)

service_version() { jar_version pulsar-broker; }

service_runs() { running broker; }

service_stop() { halt broker TERM 20; }

service_restart() { service_stop && service_start; }

service_kill() { kill_hard broker; }

service_ctl() { die "$name has no command of its own: use its HTTP interface on 127.0.0.1:$((port + 1))"; }

service_env() {
  echo "$variable=pulsar://127.0.0.1:$port"
  echo "${variable%_URL}_ADMIN_URL=http://127.0.0.1:$((port + 1))"
  echo "${variable%_URL}_PROXY_ADDR=127.0.0.1:$((port + 9))"
  [[ -z ${token:-} ]] || echo "${variable%_URL}_TOKEN=$(cat "$home/token")"
  [[ -z ${token:-} ]] || echo "${variable%_URL}_GUEST_TOKEN=$(cat "$home/guest.token")"
}
