# A MySQL or MariaDB server. The service's file sets: suite and package (or conda), port, server and client (the
# programs), options, and make_files, which initializes $srv/database.

account=mysql

service_install() { chroot_packages "$suite" "$package" eatmydata; }

service_start() {
  running server && return 0
  free "$port"
  if [[ ! -e $home/made ]]; then
    rm -rf "$home/database" && enter "$suite" install -d -o "$account" -m 700 "$srv/database" &&
      make_files >"$home/make.log" 2>&1 && touch "$home/made" || die "$name: cannot initialize the data directory; see $home/make.log"
  fi
  cat >"$home/accounts.sql" <<'SQL'
CREATE USER IF NOT EXISTS 'settle'@'%' IDENTIFIED BY 'settle';
GRANT ALL PRIVILEGES ON *.* TO 'settle'@'%' WITH GRANT OPTION;
CREATE DATABASE IF NOT EXISTS settle;
SQL
  # A server that starts deletes the temporary tables that it finds, also those of another.
  enter "$suite" install -d -o "$account" -m 700 "$srv/tmp"
  local speed=()
  ! fast || speed=(eatmydata)
  inside "$suite"
  spawn server "${inside[@]}" "${speed[@]}" "$server" --no-defaults --user="$account" --datadir="$srv/database" --init-file="$srv/accounts.sql" \
    --bind-address=127.0.0.1 --port="$port" --socket="$srv/database/socket" --pid-file="$srv/database/pid" \
    --character-set-server=utf8mb4 --max-connections=1000 --tmpdir="$srv/tmp" $options
  wait_for 180 server answers_sql
}

answers_sql() { service_ctl -e 'SELECT 1'; }

service_version() { chroot_versions "$package"; }

service_runs() { running server; }

service_stop() { halt server TERM 30; }

service_restart() { service_stop && service_start; }

service_kill() { kill_hard server; }

# service_ctl ARGUMENT... runs the command-line client on the server.
service_ctl() { enter "$suite" env MYSQL_PWD=settle "$client" --no-defaults --protocol=TCP -h 127.0.0.1 -P "$port" -u settle -D settle -sN "$@"; }

service_env() { echo "$variable=settle:settle@tcp(127.0.0.1:$port)/settle"; }
