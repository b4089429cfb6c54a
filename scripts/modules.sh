# Shared by pin.sh, tidy.sh, check-install.sh and release.sh. Source it from the repository root.

root=$(sed -n 's/^module //p' go.mod)

die() { echo "$(basename "$0"): $*" >&2 && exit 1; }

scratch=$(mktemp -d)
remove_scratch() { chmod -R u+w "$scratch"; rm -rf "$scratch"; }
trap remove_scratch EXIT

# published prints the directory of each published module: those in go.work, except under internal/.
published() { sed -nE '\#^\t\./internal/#d; s#^\t(\.[^ ]*)$#\1#p' go.work; }

# module_files prints the path of every go.mod, published or not.
module_files() { find . -name go.mod -not -path '*/.*/*' | sort; }

# module_path DIR prints the path of the module in DIR.
module_path() { sed -n 's/^module //p' "$1/go.mod"; }

# pins GO.MOD... prints "PATH VERSION" for each module of this repository that the files require.
pins() { sed -nE "s#^(require)?[[:space:]]+($root(/[^ ]+)?) (v[^ ]+).*#\2 \4#p" "$@" | sort -u; }

# set_pin PATH VERSION changes the version in every go.mod that requires the module.
set_pin() {
  local file
  for file in $(module_files); do
    if pins "$file" | grep -qF "$1 "; then go mod edit -require="$1@$2" "$file"; fi
  done
}

# serve_from REPOSITORY makes the go command fetch this project's modules from a local git repository.
serve_from() {
  export GOWORK=off GOPRIVATE=${root%/*} GONOPROXY=${root%/*} GONOSUMDB=${root%/*}
  export GIT_CONFIG_COUNT=2 GIT_CONFIG_KEY_0="url.file://$1.insteadOf" GIT_CONFIG_VALUE_0="https://$root"
  export GIT_CONFIG_KEY_1=protocol.file.allow GIT_CONFIG_VALUE_1=always
}

# download FIELD PATH@QUERY fetches a module from this repository into a temporary module cache, and prints a field of
# the result: Version, Sum or GoModSum.
download() (
  serve_from "$(git rev-parse --absolute-git-dir)"
  cd "$scratch"
  result=$(GOMODCACHE=$scratch/modules go mod download -json "$2") || die "cannot download $2: $result"
  sed -nE "s/^\t\"$1\": \"(.*)\",?\$/\1/p" <<<"$result"
)

# write_sums records the checksums of the pinned versions in the go.sum of each module that has no replace directives.
write_sums() {
  local dir path version sum mod_sum
  for dir in $(published); do
    if grep -q '^replace' "$dir/go.mod"; then continue; fi
    grep -v "^$root[ /]" "$dir/go.sum" >"$scratch/go.sum"
    while read -r path version; do
      sum=$(download Sum "$path@$version")
      mod_sum=$(download GoModSum "$path@$version")
      printf '%s\n' "$path $version $sum" "$path $version/go.mod $mod_sum" >>"$scratch/go.sum"
    done < <(pins "$dir/go.mod")
    LC_ALL=C sort -s -k1,1 "$scratch/go.sum" >"$dir/go.sum"
  done
}
