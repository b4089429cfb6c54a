# Redis from a chroot. The service's file sets: suite, port.

service_install() { chroot_packages "$suite" redis-server; }

service_start() {
  running server && return 0
  free "$port"
  inside "$suite"
  spawn server "${inside[@]}" setpriv --reuid=nobody --regid=nogroup --clear-groups env -i PATH=/usr/bin:/bin \
    redis-server --bind 127.0.0.1 --port "$port" --save '' --appendonly no
  wait_for 30 server connects "$port"
}

service_version() { chroot_versions redis-server; }

service_runs() { running server; }

service_stop() { halt server TERM 10; }

service_restart() { service_stop && service_start; }

service_kill() { kill_hard server; }

service_ctl() { inside "$suite" && "${inside[@]}" redis-cli -p "$port" "$@"; }

service_env() { echo "$variable=redis://127.0.0.1:$port"; }
