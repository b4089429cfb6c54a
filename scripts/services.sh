#!/usr/bin/env bash
# Installs, starts and stops the servers that the tests use. They listen on 127.0.0.1, on non-default ports.
#
#   services.sh list                         print every service and the variable that holds its address
#   services.sh install SERVICE...           install without starting
#   services.sh keep SERVICE...              install, start and leave running
#   services.sh with SERVICE... -- COMMAND   run a command with the services, then stop those it started
#   services.sh stop [SERVICE...]            stop these services, or all
#   services.sh clean                        stop all, and delete their programs and data
#   services.sh env|status SERVICE...        print the variables to export, or the state
#   services.sh versions SERVICE...          print the installed versions
#   services.sh start|restart|kill SERVICE   control one service, as the fault tests do
#   services.sh halt|freeze SERVICE          likewise: stop it gracefully, or suspend a PostgreSQL server
#   services.sh ctl SERVICE ARGUMENT...      run its client, such as rabbitmqctl or psql
#
# A service that this machine cannot provide is an error. With --if-possible before "with" or "install", it is left out
# instead, and "with" names it after the command.
#
# Each service is a file in services/ that defines service_install, service_start (which returns when the server is
# ready), service_stop, service_restart, service_kill, service_runs, service_version, service_ctl and service_env. If a
# service's variable is already set, that server is used and never touched. Otherwise the service comes from Docker if an
# engine is running (SETTLE_DOCKER=no disables this), or from packages. Everything is stored in $SETTLE_CACHE, by default
# ~/.cache/settle.
#
# Everything that runs with Docker must work on macOS, which has Bash 3.2 and no GNU tools.
set -o pipefail
((BASH_VERSINFO[0] < 5)) || set -u # older versions can treat an empty array as unset
scripts=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${SETTLE_CACHE:-${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/settle}
source "$scripts/services/lib/lock.sh"
source "$scripts/services/lib/process.sh"
source "$scripts/services/lib/debian.sh"

say() { echo "services: $*" >&2; }
die() { say "$*" && exit 1; }

every() { for file in "$scripts"/services/*.sh; do basename "$file" .sh; done; }

# load SERVICE reads its file; run it in a subshell.
load() {
  name=$1 home=$cache/services/$1
  unset -v variable suite port primary_port members cluster mapper peers token axe conda unavailable plugins advanced api_port # a member is loaded inside its cluster
  srv=/srv # $home as the server sees it
  needs=$machine_lacks # what keeps this machine from providing the service
  [[ -f $scripts/services/$1.sh ]] || die "unknown service \"$1\"; use one of: $(every | tr '\n' ' ')"
  # shellcheck disable=SC1090
  source "$scripts/services/$1.sh"
  # shellcheck disable=SC2153 # the service's file sets variable
  given=${!variable:-}
  mkdir -p "$home" && chmod 755 "$home"
  if [[ $docker == yes ]]; then
    source "$scripts/services/lib/docker.sh"
  elif [[ -n ${conda:-} ]]; then
    source "$scripts/services/lib/conda.sh"
  fi
  [[ -z $needs || $if_possible == no ]] || unavailable="it needs $needs"
}

# fast succeeds if the server that is about to start may use settings for tests, and records the answer. Benchmarks
# (SETTLE_DURABLE) and the servers that tests kill do not. A database then skips fsync by running under eatmydata: its
# settings stay durable, because settle warns about settings that are not.
fast() {
  rm -f "$home/fast"
  [[ -z ${SETTLE_DURABLE:-}${conda:-} && $name != *-fault && $name != *-soak ]] && touch "$home/fast"
}

# lacks_for_packages prints what this machine lacks to install servers from Debian packages, if anything.
lacks_for_packages() {
  if ! { [[ $(id -u) == 0 ]] && grep -qE '^ID(_LIKE)?=.*debian' /etc/os-release 2>/dev/null && command -v apt-get >/dev/null; }; then
    echo "a Docker engine (check docker info) or root on Debian"
  elif ! unshare -m true 2>/dev/null; then
    echo "permission to mount file systems (grant this container CAP_SYS_ADMIN)"
  fi
}

# impossible SERVICE prints the service's variable if the service is neither given, nor possible, nor left out.
impossible() (
  load "$1"
  [[ -n $given || -z $needs || -n ${unavailable:-} ]] || echo "$variable"
)

# check_machine SERVICE... ends with one message if this machine cannot provide the services.
check_machine() {
  local name variables=()
  for name in "$@"; do variables+=($(impossible "$name")) || exit 1; done
  ((${#variables[@]})) || return 0
  say "the test servers need $machine_lacks"
  say "to use servers that are already running, set ${variables[*]}"
  die "to run the tests that need no server, run make quick"
}

# untested SERVICE says how to add the service, if it was left out.
untested() (
  load "$1"
  [[ -n $given || -z ${unavailable:-} ]] || say "NOT TESTED: $name: $unavailable; or set $variable to a running server"
)

# installed SERVICE installs it where it is not, unless it is given. Services that share a chroot or a download take
# turns, and the others are installed concurrently.
installed() (
  load "$1"
  [[ -z $given && -z ${unavailable:-} ]] || exit 0
  lock "$cache/install-${suite:-${name%%-*}}.lock"
  service_install
)

# up SERVICE installs and starts it, unless it runs or is given; returns when it is ready. One at a time a service.
up() (
  installed "$1" || exit 1
  load "$1"
  [[ -z $given ]] || exit 0
  [[ -z ${unavailable:-} ]] || { say "skipping $name: $unavailable" && exit 0; }
  lock "$home/lock"
  if [[ -n ${SETTLE_DURABLE:-} && -e $home/fast ]] && service_runs; then
    die "$name is running with settings for tests, which would distort a benchmark; run make stop first"
  fi
  service_start
)

# down SERVICE stops it, if it was started here.
down() (
  load "$1"
  lock "$home/lock"
  rm -f "$home/keep"
  service_stop
)

# all VERB SERVICE... runs the verb for each side by side and fails if one fails.
all() {
  local verb=$1 name jobs=() job result=0
  shift
  for name in "$@"; do
    "$verb" "$name" & jobs+=("$!")
  done
  for job in "${jobs[@]}"; do wait "$job" || result=1; done
  return "$result"
}

# start_all SERVICE... installs and starts the services, and ends the script if one fails.
start_all() {
  local began=$SECONDS
  (($#)) || return 0
  check_machine "$@"
  say "preparing $*"
  all up "$@" || die "some services failed to start; see above"
  say "ready after $((SECONDS - began)) seconds"
}

# exported SERVICE prints what to put into the environment, ready for a shell.
exported() (
  load "$1"
  [[ -z $given ]] || exit 0
  [[ -z ${unavailable:-} ]] || { echo "export ${variable}_UNAVAILABLE='$unavailable'" && exit 0; }
  service_env | while IFS='=' read -r key value; do printf "export %s='%s'\n" "$key" "$value"; done
)

# versions SERVICE... prints a line for each service. It does not contact the servers.
versions() {
  local name
  for name in "$@"; do
    (
      load "$name"
      if [[ -n $given ]]; then
        echo "$name: external ($variable)"
      elif [[ -z ${unavailable:-} ]]; then
        echo "$name: $(service_version | xargs)"
      fi
    )
  done
}

status() (
  load "$1"
  if [[ -n $given ]]; then
    echo "$name: external ($variable)"
  elif service_runs; then
    echo "$name: running$([[ -e $home/keep ]] && echo ', until make stop')"
  else
    echo "$name: stopped"
  fi
)

# ours SERVICE VERB [ARGUMENT...] does to a service what a fault test asks for; only to one that was started here.
# For another it exits with 77. The address may name the database or vhost of a package (internal/testkit/services/isolation).
ours() (
  load "$1"
  local own
  own=$(service_env | head -n 1)
  if [[ -n $given && $variable=$given != "$own" && $variable=$given != "${own%/*}"/settle_package_* ]]; then
    say "$name is an external server ($variable is set), so this script cannot control it"
    exit 77
  fi
  local verb=$2
  shift 2
  "service_$verb" "$@"
)

# with SERVICE... -- COMMAND... A service that was started to be kept goes on; another is stopped when nobody uses it any
# more. Whoever uses a service holds a shared lock on its file `users`; the last one out finds that it can have it alone.
with() {
  local names=() name lines first_fd=20 fd result
  while [[ $1 != -- ]]; do names+=("$1") && shift; done
  shift
  fd=$first_fd # each service gets the next descriptor
  for name in "${names[@]}"; do
    mkdir -p "$cache/services/$name"
    eval "exec $fd>>\"\$cache/services/\$name/users\"" && flock -s "$fd"
    fd=$((fd + 1))
  done
  trap leave EXIT
  trap 'exit 130' INT TERM
  leave() {
    local name fd=$first_fd
    for name in "${names[@]}"; do
      # Upgrading a shared lock without waiting fails while somebody else has it.
      if [[ ! -e $cache/services/$name/keep ]] && flock -xn "$fd"; then down "$name"; fi
      eval "exec $fd>&-"
      fd=$((fd + 1))
    done
  }
  start_all "${names[@]}"
  versions "${names[@]}" | sed 's/^/services: /' >&2
  for name in "${names[@]}"; do
    lines=$(exported "$name") || exit 1
    eval "$lines"
  done
  "$@"
  result=$?
  for name in "${names[@]}"; do untested "$name"; done
  exit "$result"
}

# docker_answers succeeds if a Docker engine answers within ten seconds.
docker_answers() (
  docker info &
  local deadline=$((SECONDS + 10))
  while kill -0 "$!"; do
    ((SECONDS < deadline)) || kill -s KILL "$!"
    sleep 0.05
  done
  wait "$!"
)

if_possible=no
[[ ${1:-} != --if-possible ]] || { if_possible=yes && shift; }
verb=${1:-list}
shift || true
docker=no
[[ ${SETTLE_DOCKER:-} != no ]] && command -v docker >/dev/null && docker_answers >/dev/null 2>&1 && docker=yes
machine_lacks=
[[ $docker == yes ]] || machine_lacks=$(lacks_for_packages)
mkdir -p "$cache/services" && chmod 755 "$cache" || die "cannot write to $cache; set SETTLE_CACHE to a writable directory"
case $verb in
install) check_machine "$@" && all installed "$@" ;;
list) for name in $(every); do (load "$name" && echo "$name $variable"); done ;;
keep)
  start_all "$@"
  for name in "$@"; do touch "$cache/services/$name/keep" && exported "$name"; done
  ;;
with) with "$@" ;;
stop) all down ${@:-$(every)} ;;
env) for name in "$@"; do exported "$name"; done ;;
status) for name in ${@:-$(every)}; do status "$name"; done ;;
versions) versions "$@" ;;
start | restart | kill | freeze) ours "$1" "$verb" ;;
halt) ours "$1" stop ;;
ctl) ours "$1" ctl "${@:2}" ;;
clean)
  all down $(every) || die "some services failed to stop; nothing was deleted"
  # Only Linux has this option, and the chroots whose mounts it protects.
  if [[ $OSTYPE == linux* ]]; then rm -rf --one-file-system "$cache"; else rm -rf "$cache"; fi
  ;;
*) die "unknown command \"$verb\"; see the top of $0" ;;
esac
