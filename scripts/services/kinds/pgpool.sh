# Pgpool-II before a PostgreSQL primary and its standby. The service's file sets: suite, port; it reads
# kinds/postgresql.sh first, whose functions work on the primary.

eval "primary_$(declare -f service_start)" # the same under another name

service_install() { chroot_packages "$suite" postgresql pgpool2 eatmydata; }

service_start() {
  running server standby pooler && return 0
  service_stop
  local pooler=$port port=$((port + 1)) standby=$((port + 2))
  primary_service_start
  start_standby
  free "$pooler"
  echo 'settle:TEXTsettle' >"$home/pool_passwd"
  : >"$home/pcp.conf"
  cat >"$home/pgpool.conf" <<EOT
backend_clustering_mode = 'streaming_replication'
listen_addresses = '127.0.0.1'
port = $pooler
pcp_listen_addresses = ''
unix_socket_directories = '/srv/standby'
pcp_socket_dir = '/srv/standby'
pid_file_name = '/srv/standby/pgpool.pid'
work_dir = '/srv/standby'
pool_passwd = '/srv/pool_passwd'
num_init_children = 128
max_pool = 1
sr_check_user = 'settle'
sr_check_password = 'settle'
sr_check_database = 'settle'
failover_on_backend_error = off
backend_hostname0 = '127.0.0.1'
backend_port0 = $port
backend_weight0 = 0
backend_hostname1 = '127.0.0.1'
backend_port1 = $standby
backend_weight1 = 1
EOT
  chown --reference="$home/database" "$home/pool_passwd" "$home/pcp.conf" "$home/pgpool.conf"
  inside "$suite"
  spawn pooler "${inside[@]}" "${as_postgres[@]}" /usr/sbin/pgpool -n -D -f /srv/pgpool.conf -F /srv/pcp.conf
  port=$pooler wait_for 60 pooler answers_sql settle
}

# start_standby copies the primary, and starts the copy on the port $standby.
start_standby() {
  free "$standby"
  rm -rf "$home/standby" && enter "$suite" install -d -o postgres -g postgres -m 700 /srv/standby &&
    enter "$suite" "${as_postgres[@]}" pg_basebackup -h 127.0.0.1 -p "$port" -D /srv/standby --write-recovery-conf --checkpoint=fast --no-sync \
      >"$home/copy.log" 2>&1 || die "$name: pg_basebackup failed; see $home/copy.log"
  inside "$suite"
  spawn standby "${inside[@]}" "${as_postgres[@]}" eatmydata postgres -D /srv/standby -p "$standby" -c listen_addresses=127.0.0.1 \
    -c unix_socket_directories=/srv/standby -c max_connections=600 -c timezone=UTC -c recovery_min_apply_delay=2s -c hot_standby_feedback=on
  port=$standby wait_for 180 standby answers_sql settle
}

service_version() { chroot_versions pgpool2 'postgresql-[0-9][0-9]'; }

service_runs() { running server standby pooler; }

service_stop() { halt pooler INT 10 && halt standby INT 30 && halt server INT 30; }

service_restart() { service_stop && service_start; }

service_kill() { kill_hard pooler && kill_hard standby && kill_hard server; }
