# Services from Debian packages. Each Debian release lives in a chroot of its own under the cache, so that nothing is
# installed on the machine itself but debootstrap, nothing starts by itself, and one rm -rf undoes it.
#
# Every command in a chroot runs in a private mount namespace: its mounts end with the process, and no clean-up can
# reach the machine's /dev. $home, the folder of the service at hand, is /srv inside.

# host_tool COMMAND PACKAGE installs the package on the machine itself if the command is missing: tools only, none that
# starts a service. The check is under the lock too, because a command appears before its package is configured.
host_tool() {
  (
    lock "$cache/apt.lock"
    ! command -v "$1" >/dev/null || exit 0
    say "installing on this machine: $2"
    lists
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "$2" >>"$cache/apt.log" 2>&1
  ) || die "apt-get install $2 failed; see $cache/apt.log"
}

# lists fetches apt's lists: on a bare machine there are none.
lists() { apt-get update >>"$cache/apt.log" 2>&1 || say "apt-get update failed (see $cache/apt.log); using the existing package lists"; }

# mirror prints the address of the Debian archive that apt on this machine uses.
mirror() (
  lock "$cache/apt.lock"
  local site=${SETTLE_DEBIAN_MIRROR:-}
  [[ -n $site ]] || site=$(archives)
  [[ -n $site ]] || { lists && site=$(archives); }
  [[ -n $site ]] || die "no Debian archive in apt's sources; set SETTLE_DEBIAN_MIRROR to the address of one"
  echo "$site"
)

# archives prints the first of apt's sources that is Debian's archive; nothing while apt has no lists.
archives() { apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -m 1 -E '/debian/?$'; }

# chroot_made SUITE makes the chroot of a Debian release, once. A half made one is thrown away.
chroot_made() {
  local root=$cache/$1
  [[ ! -d $root ]] || return 0
  host_tool debootstrap debootstrap
  say "creating a Debian $1 chroot in $root (about a minute)"
  rm -rf --one-file-system "$root.partial"
  # The cache can be made again, so dpkg need not sync each file to disk. The dpkg that debootstrap runs reads this too.
  mkdir -p "$root.partial/etc/dpkg/dpkg.cfg.d"
  echo force-unsafe-io >"$root.partial/etc/dpkg/dpkg.cfg.d/settle"
  unshare -m --propagation private \
    debootstrap --variant=minbase --include=ca-certificates "$1" "$root.partial" "$(mirror)" >"$cache/$1.log" 2>&1 ||
    die "debootstrap of Debian $1 failed; see $cache/$1.log"
  printf '#!/bin/sh\nexit 101\n' >"$root.partial/usr/sbin/policy-rc.d" && chmod 755 "$root.partial/usr/sbin/policy-rc.d"
  printf '127.0.0.1 localhost\n' >"$root.partial/etc/hosts"
  # A frozen mirror may be past its date. Nobody reads the translated descriptions of packages.
  echo 'Acquire::Check-Valid-Until "false"; Acquire::Languages "none";' >"$root.partial/etc/apt/apt.conf.d/settle"
  chmod 755 "$root.partial" && mv "$root.partial" "$root"
}

# chroot_packages SUITE PACKAGE... installs packages in the chroot, those it does not have yet.
chroot_packages() {
  local suite=$1 package missing=()
  shift
  chroot_made "$suite"
  for package in "$@"; do
    enter "$suite" dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null | grep -qx installed || missing+=("$package")
  done
  ((${#missing[@]})) || return 0
  say "installing in the Debian $suite chroot: ${missing[*]}"
  cp /etc/resolv.conf "$cache/$suite/etc/resolv.conf"
  # The services of one chroot are installed in turn, and share one update of the package lists.
  local updated=$cache/$suite/var/lib/apt/settle-updated
  if [[ -z $(find "$updated" -mmin -10 2>/dev/null) ]]; then
    enter "$suite" apt-get update >>"$cache/$suite.log" 2>&1 && touch "$updated" ||
      die "apt-get update failed in the chroot of Debian $suite; see $cache/$suite.log"
  fi
  enter "$suite" sh -c 'dpkg --configure -a && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "$@" && apt-get clean' sh "${missing[@]}" \
    >>"$cache/$suite.log" 2>&1 || die "apt-get install ${missing[*]} failed in the chroot of Debian $suite; see $cache/$suite.log"
}

# chroot_versions PATTERN... prints the matching packages that are installed in the service's chroot, with their versions.
chroot_versions() {
  dpkg-query --admindir="$cache/$suite/var/lib/dpkg" -W -f '${Package} ${Version}\n' "$@" | awk 'NF == 2'
}

# enter SUITE COMMAND... runs a command in the chroot, as root.
enter() {
  inside "$1"
  "${inside[@]}" "${@:2}"
}

# inside SUITE puts into the array of that name what goes before a command to run it in the chroot. Each part replaces
# the one before it, so the process id stays that of the command.
inside() {
  # shellcheck disable=SC2016 # the inner shell expands these
  inside=(unshare -m --propagation private bash -c '
    root=$1 home=$2 && shift 2
    mount -t proc proc "$root/proc" && mount --rbind /dev "$root/dev" && mount -t tmpfs tmpfs "$root/run" &&
      mount --bind "$home" "$root/srv" && exec chroot "$root" "$@"' inside "$cache/$1" "$home")
}
