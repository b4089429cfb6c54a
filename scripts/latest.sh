#!/usr/bin/env bash
# latest.sh COMMAND... runs a command with the newest release of each direct dependency of the published modules. It
# changes no file of the checkout: a temporary workspace has one more module, which requires those releases.
set -eu -o pipefail
cd "$(dirname "$0")/.."
source scripts/modules.sh

# direct DIR prints the direct dependencies of the module in DIR, except for this repository's own modules.
direct() { sed -nE "\#$root[ /]#d; s#^(require)?[[:space:]]+([^ ]+) v[^ ]+\$#\2#p" "$1/go.mod"; }

dependencies=$(for dir in $(published); do direct "$dir"; done | sort -u)
mkdir "$scratch/latest"
GOWORK=off go -C "$scratch/latest" mod init latest
for path in $dependencies; do
  pinned=$(go list -m -f '{{.Version}}' "$path")
  newest=$(GOWORK=off go -C "$scratch" list -m -f '{{.Version}}' "$path@latest")
  [[ $newest == "$pinned" ]] || echo "$path: pinned $pinned, newest $newest"
  go mod edit -require="$path@$newest" "$scratch/latest/go.mod"
done

modules=()
while read -r dir; do modules+=("$dir"); done < <(go list -m -f '{{.Dir}}')
export GOWORK=$scratch/go.work
go work init "${modules[@]}" "$scratch/latest"
"$@"
