# One RabbitMQ node. The service's file sets: suite or conda, port (it uses port+1 and port+2 too), and for a node
# of a cluster also cluster, mapper and peers: the service it belongs to, the port of the mapper there, the members.
# Optional: plugins (comma-separated), advanced (the path of an advanced.config) and api_port (for rabbitmq_management).
# Each node, or cluster, has a port mapper (epmd) and a cookie of its own, so that it meets no other Erlang.

node=${cluster:+$name}
node=${node:-rabbit}@localhost
mapper=${mapper:-$((port + 2))}
account=rabbitmq
patience=20 # seconds a node may take to stop in good order

service_install() { chroot_packages "$suite" rabbitmq-server; }

service_start() {
  [[ -n ${cluster:-} ]] || running epmd || start_mapper
  if running node; then
    [[ -n ${api_port:-} ]] && ! grep -qs rabbitmq_management "$home/node/enabled_plugins" || return 0
    say "restarting $name, which was started without the management plugin"
    halt node TERM "$patience"
  fi
  free "$port" "$((port + 1))" ${api_port:+"$api_port"}
  write_configuration
  inside "$suite" && as_rabbit
  enter "$suite" chown -R "$account:" "$srv/node"
  spawn node "${inside[@]}" "${as_rabbit[@]}" rabbitmq-server
  wait_for 180 node answers_amqp
  [[ -z ${api_port:-} ]] || wait_for 60 node connects "$api_port"
}

start_mapper() {
  free "$mapper"
  inside "$suite" && as_rabbit
  spawn epmd "${inside[@]}" "${as_rabbit[@]}" epmd -port "$mapper" -address 127.0.0.1
  wait_for 30 epmd connects "$mapper"
}

# as_rabbit puts into the array of that name what every program of the node runs with: its user, folder, names and
# ports, and loopback only. The Erlang schedulers do not spin while idle: the machine's cores belong to the tests. On a busy
# machine a rabbitmqctl that spins takes a minute.
as_rabbit() {
  local loopback='-kernel inet_dist_use_interface {127,0,0,1}' still='+sbwt none +sbwtdcpu none +sbwtdio none'
  local user=(setpriv --reuid="$account" --regid="$account" --init-groups) programs=/usr/lib/rabbitmq/bin
  [[ -z ${conda:-} ]] || user=() programs=$prefix/lib/rabbitmq/sbin:$prefix/bin
  as_rabbit=("${user[@]}" env -i
    PATH="$programs:/usr/sbin:/usr/bin:/sbin:/bin" LANG=C.UTF-8 HOME="$srv/node/home"
    RABBITMQ_NODENAME="$node" RABBITMQ_DIST_PORT="$((port + 1))" ERL_EPMD_PORT="$mapper" ERL_EPMD_ADDRESS=127.0.0.1
    RABBITMQ_CONFIG_FILE="$srv/node/rabbitmq" RABBITMQ_ENABLED_PLUGINS_FILE="$srv/node/enabled_plugins"
    RABBITMQ_ADVANCED_CONFIG_FILE="$srv/node/advanced.config"
    RABBITMQ_CONF_ENV_FILE="$srv/node/none.conf" RABBITMQ_MNESIA_BASE="$srv/node/data" RABBITMQ_LOG_BASE="$srv/node/log"
    RABBITMQ_LOGS=- RABBITMQ_PID_FILE="$srv/node/pid" RUNNING_UNDER_SYSTEMD=true # the server takes the place of its script
    RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="$loopback $still"
    RABBITMQ_CTL_ERL_ARGS="$loopback $still +S 1")
}

write_configuration() {
  local secret=$cache/services/${cluster:-$name}/cookie n=0 peer
  mkdir -p "$home/node/home" "$home/node/data" "$home/node/log"
  # Nodes of one cluster start side by side: the first to link its cookie gives it to all.
  if [[ ! -e $secret ]]; then
    head -c 24 /dev/urandom | base64 | tr -d '/+=\n' >"$secret.$name"
    ln "$secret.$name" "$secret" 2>/dev/null
    rm -f "$secret.$name"
  fi
  install -m 400 "$secret" "$home/node/home/.erlang.cookie"
  echo "[${plugins:-}]." >"$home/node/enabled_plugins"
  rm -f "$home/node/advanced.config"
  [[ -z ${advanced:-} ]] || cp "$advanced" "$home/node/advanced.config"
  {
    echo "listeners.tcp.1 = 127.0.0.1:$port"
    # Without a name, each new connection looks up the host in DNS, and a lost reply stalls it for five seconds.
    echo "cluster_name = settle-${cluster:-$name}"
    if [[ -n ${api_port:-} ]]; then
      echo 'management.tcp.ip = 127.0.0.1'
      echo "management.tcp.port = $api_port"
      echo 'management.rates_mode = none' # rates cost CPU for every message
    fi
    if [[ -n ${cluster:-} ]]; then
      echo 'cluster_formation.peer_discovery_backend = classic_config'
      for peer in $peers; do echo "cluster_formation.classic_config.nodes.$((++n)) = $peer@localhost"; done
    fi
  } >"$home/node/rabbitmq.conf"
}

# answers_amqp: the broker answers a protocol header with the first frame of a connection (type 1), which it does only
# once it has started.
answers_amqp() (
  exec 3<>"/dev/tcp/127.0.0.1/$port" && printf 'AMQP\x00\x00\x09\x01' >&3 &&
    [[ $(timeout 2 head -c 1 <&3 | od -An -tu1) -eq 1 ]]
)

service_version() { chroot_versions rabbitmq-server; }

service_runs() { running node; }

service_stop() {
  halt node TERM "$patience"
  halt epmd TERM 5
}

service_restart() {
  halt node TERM "$patience"
  service_start
}

service_kill() { kill_hard node; }

# service_ctl ARGUMENT... runs rabbitmqctl on the node. Where no node runs it would leave a port mapper behind, which keeps the next
# one from starting.
service_ctl() {
  running node || die "$name is not running"
  as_rabbit
  if [[ $1 == eval && $# -eq 2 && -z ${conda:-} ]]; then
    evaluate "$2"
  else
    enter "$suite" "${as_rabbit[@]}" rabbitmqctl "$@"
  fi
}

# evaluate EXPRESSIONS does what rabbitmqctl eval does, without starting a virtual machine, which costs a second of CPU.
evaluate() {
  local answer
  answer=$(enter "$suite" "${as_rabbit[@]}" erl_call -address "127.0.0.1:$((port + 1))" -R -e <<<"$1") || die "$name: eval failed: $answer"
  [[ $answer == '{ok, '*'}' ]] || die "$name: eval failed: $answer"
  answer=${answer#'{ok, '}
  echo "${answer%'}'}"
}

service_env() {
  echo "$variable=amqp://guest:guest@127.0.0.1:$port/"
  [[ -z ${api_port:-} ]] || echo "${variable%_URL}_API_URL=http://guest:guest@127.0.0.1:$api_port"
}
