# Chromium from a chroot, driven through its debugging port. The service's file sets: suite, port, and the version of
# axe-core in axe.

service_install() {
  chroot_packages "$suite" chromium-headless-shell fonts-liberation
  axe_fetched
}

# axe_fetched puts the script of axe-core into the service's folder, once a version.
axe_fetched() {
  [[ ! -e $home/axe-$axe.js ]] || return 0
  host_tool npm npm
  say "fetching axe-core $axe"
  (cd "$home" && npm pack --silent "axe-core@$axe" && tar -xzf "axe-core-$axe.tgz" package/axe.min.js) >"$home/npm.log" 2>&1 ||
    die "$name: npm could not fetch axe-core $axe; see $home/npm.log"
  mv "$home/package/axe.min.js" "$home/axe-$axe.js" && rm -r "$home/package" "$home/axe-core-$axe.tgz"
}

# The browser's own sandbox needs rights that a container seldom has; it sees nothing but the pages of the tests.
service_start() {
  running browser && return 0
  free "$port"
  inside "$suite"
  rm -rf "$home/profile" && enter "$suite" install -d -o nobody -g nogroup /srv/profile
  spawn browser "${inside[@]}" setpriv --reuid=nobody --regid=nogroup --clear-groups env -i PATH=/usr/bin:/bin HOME=/srv/profile LANG=C.UTF-8 \
    chromium-headless-shell --no-sandbox --disable-gpu --disable-dev-shm-usage --hide-scrollbars --user-data-dir=/srv/profile \
    --remote-debugging-port="$port" about:blank
  wait_for 60 browser answers
}

# answers: something listens on the port. A shell can ask that by itself.
answers() { (exec 3<>"/dev/tcp/127.0.0.1/$port"); }

service_version() { chroot_versions chromium-headless-shell; }

service_runs() { running browser; }

service_stop() { halt browser TERM 10; }

service_restart() { service_stop && service_start; }

service_kill() { kill_hard browser; }

service_ctl() { die "$name has no command of its own"; }

service_env() {
  echo "$variable=ws://127.0.0.1:$port"
  echo "SETTLE_CHROMIUM_AXE=$home/axe-$axe.js"
}
