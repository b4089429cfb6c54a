# Prometheus from a chroot. The service's file sets: suite, port. It scrapes what the files NAME.json in its folder "files" name and takes the
# rules of NAME.yaml there, once it is told to read them (POST /-/reload).

service_install() { chroot_packages "$suite" prometheus; }

service_start() {
  running server && return 0
  free "$port"
  mkdir -p "$home/files" && chmod 755 "$home/files"
  cat >"$home/prometheus.yml" <<'EOT'
global: { scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s }
rule_files: [files/*.yaml]
scrape_configs:
  - job_name: files
    file_sd_configs: [{ files: [files/*.json], refresh_interval: 1s }]
EOT
  inside "$suite"
  rm -rf "$home/data" && enter "$suite" install -d -o nobody -g nogroup /srv/data
  spawn server "${inside[@]}" setpriv --reuid=nobody --regid=nogroup --clear-groups env -i PATH=/usr/bin:/bin LANG=C.UTF-8 \
    prometheus --config.file=/srv/prometheus.yml --storage.tsdb.path=/srv/data --storage.tsdb.retention.time=1h \
    --web.listen-address="127.0.0.1:$port" --web.enable-lifecycle
  wait_for 60 server connects "$port"
}

service_version() { chroot_versions prometheus; }

service_runs() { running server; }

service_stop() { halt server TERM 10; }

service_restart() { service_stop && service_start; }

service_kill() { kill_hard server; }

service_ctl() { inside "$suite" && "${inside[@]}" promtool "$@"; }

service_env() {
  echo "$variable=http://127.0.0.1:$port"
  echo "SETTLE_PROMETHEUS_FILES=$home/files"
}
