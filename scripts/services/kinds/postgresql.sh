# A PostgreSQL server from a chroot. The service's file sets: suite, port, and for a standby primary_port.

service_install() { chroot_packages "$suite" postgresql eatmydata; }

service_start() {
  running server && return 0
  free "$port"
  as_postgres
  [[ -z ${primary_port:-} ]] || copy_primary >"$home/copy.log" 2>&1 || die "$name: pg_basebackup failed; see $home/copy.log"
  [[ -e $home/database/PG_VERSION ]] || make_database >"$home/initdb.log" 2>&1 || die "$name: initdb failed; see $home/initdb.log"
  local speed=()
  ! fast || speed=(eatmydata)
  inside "$suite"
  spawn server "${inside[@]}" "${as_postgres[@]}" "${speed[@]}" postgres -D /srv/database -p "$port" -c listen_addresses=127.0.0.1 \
    -c unix_socket_directories=/srv/database -c max_connections=600 -c timezone=UTC
  wait_for 180 server answers_sql postgres
  answers_sql settle || enter "$suite" "${as_postgres[@]}" createdb -h 127.0.0.1 -p "$port" settle || die "$name: cannot create the database \"settle\""
}

# as_postgres puts into the array of that name what every program of the server runs with: its user, and the newest
# version in the chroot first on the path.
as_postgres() {
  local versions=("$cache/$suite"/usr/lib/postgresql/*) newest
  newest=$(printf '%s\n' "${versions[@]##*/}" | sort -V | tail -n 1)
  as_postgres=(setpriv --reuid=postgres --regid=postgres --init-groups env -i LANG=C.UTF-8
    PATH="/usr/lib/postgresql/$newest/bin:/usr/bin:/bin" PGUSER=settle PGPASSWORD=settle)
}

# make_database makes the files of a new server; one that was left half made is thrown away. Tests log in many thousand
# times, each of which hashes the password 4,096 times unless the server asks for less, as it can from version 16 on.
make_database() {
  local cheap=(-c scram_iterations=1)
  [[ $suite != bookworm ]] || cheap=()
  rm -rf "$home/database" && echo settle >"$home/password" &&
    enter "$suite" install -d -o postgres -g postgres -m 700 /srv/database &&
    enter "$suite" "${as_postgres[@]}" initdb -D /srv/database -U settle -A scram-sha-256 --pwfile=/srv/password -E UTF8 --locale=C.UTF-8 "${cheap[@]}"
}

# copy_primary replaces the files of the server with those of a new standby.
copy_primary() {
  rm -rf "$home/database" && enter "$suite" install -d -o postgres -g postgres -m 700 /srv/database &&
    enter "$suite" "${as_postgres[@]}" pg_basebackup -h 127.0.0.1 -p "$primary_port" -D /srv/database --write-recovery-conf --checkpoint=fast --no-sync
}

answers_sql() { enter "$suite" "${as_postgres[@]}" psql -h 127.0.0.1 -p "$port" -d "$1" -Atc 'SELECT 1' >/dev/null 2>&1; }

service_version() { chroot_versions 'postgresql-[0-9][0-9]'; }

service_runs() { running server; }

# A fast shutdown: sessions that are open are cut, nothing that was committed is lost.
service_stop() {
  ! running server || signal_family server CONT
  halt server INT 30
}

service_freeze() { signal_family server STOP; }

service_restart() { service_stop && service_start; }

service_kill() { kill_hard server; }

# service_ctl ARGUMENT... runs psql on the server.
service_ctl() {
  as_postgres
  enter "$suite" "${as_postgres[@]}" psql -h 127.0.0.1 -p "$port" -d settle -At "$@"
}

service_env() { echo "$variable=postgres://settle:settle@127.0.0.1:$port/settle?sslmode=disable"; }
