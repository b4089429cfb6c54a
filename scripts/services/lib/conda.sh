# Services from conda-forge, for versions that no Debian release ships. The service's file sets conda to its packages.
# They run outside any chroot, as the current user. This file is read after the service's own and replaces the parts
# that assume a chroot.

prefix=$cache/conda/$name srv=$home account=$(id -un) suite= needs=

# Without micromamba the service is left out, and its tests are skipped with this reason.
[[ -e $prefix.installed ]] || command -v micromamba >/dev/null ||
  unavailable="it comes from conda-forge, and micromamba is not installed"

service_install() {
  lock "$cache/conda.lock" # all services share micromamba's downloads
  [[ ! -e $prefix.installed ]] || return 0
  say "installing from conda-forge: $conda"
  rm -rf "$prefix"
  # shellcheck disable=SC2086 # a list of packages
  micromamba create -y -r "$cache/conda/root" -p "$prefix" --override-channels -c conda-forge $conda >"$cache/conda.log" 2>&1 &&
    touch "$prefix.installed" || die "micromamba could not install $conda; see $cache/conda.log"
}

service_version() { basename "$prefix/conda-meta/${conda%%=*}"-[0-9]*.json .json; }

inside() { inside=(env PATH="$prefix/bin:$PATH"); }
