# Servers that come from Maven Central and run on the machine's Java.

# needs_install ARTIFACT succeeds if the service lacks $version of its Maven artifact. A server that runs with another
# version keeps its files until it is stopped.
needs_install() {
  [[ ! -e $home/lib/$1-$version.jar ]] || return 1
  running broker || return 0
  say "$name is running with another version than $version; run make stop, and the next start upgrades it"
  return 1
}

# jar_version ARTIFACT prints the installed version, which differs from $version until a running server is stopped.
jar_version() { basename "$home/lib/$1"-[0-9]*.jar .jar; }

# maven_fetch FOLDER TITLE XML links the dependencies that XML declares into $home/lib, in place of those of another
# version. It downloads them into FOLDER once, so that the services of one version share their files.
maven_fetch() {
  local folder=$1 title=$2
  if [[ ! -d $folder/lib ]]; then
    mkdir -p "$folder"
    host_tool java openjdk-17-jre-headless
    host_tool mvn maven
    say "fetching $title"
    cat >"$folder/pom.xml" <<EOT
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>settle</groupId>
  <artifactId>server</artifactId>
  <version>0</version>$3
</project>
EOT
    rm -rf "$folder/lib.partial"
    # The optimizing compiler would cost more CPU than it saves in a download.
    MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}" mvn -B -f "$folder/pom.xml" -Dmaven.repo.local="$folder/maven" dependency:copy-dependencies -DoutputDirectory="$folder/lib.partial" >"$folder/maven.log" 2>&1 ||
      die "$name: Maven could not fetch $title; see $folder/maven.log"
    rm -rf "$folder/maven"
    mv "$folder/lib.partial" "$folder/lib"
  fi
  rm -f "$home/made" # the next start discards the data of the other version
  rm -rf "$home/lib" "$home/lib.partial"
  cp -al "$folder/lib" "$home/lib.partial" && mv "$home/lib.partial" "$home/lib" || die "$name: cannot link the files of $title"
}

# has_java succeeds if the machine has what these servers need without root. lib/process.sh needs Linux.
has_java() {
  [[ $OSTYPE == linux* ]] && command -v mvn >/dev/null && command -v openssl >/dev/null &&
    java --version 2>/dev/null | awk 'NR == 1 { recent = $2 + 0 >= 17 } END { exit !recent }'
}

# place goes before a command that runs in the service's folder, $srv. as_account goes before the server's command, and
# owner holds the options of install for its data.
if [[ -z $machine_lacks ]]; then
  # The server runs as nobody, who may not enter root's cache. The mount is private and ends with the command.
  # shellcheck disable=SC2016 # the inner shell expands these
  place=(unshare -m --propagation private bash -c 'mount --bind "$1" /srv && cd /srv && shift && exec "$@"' place "$home")
  as_account=(setpriv --reuid=nobody --regid=nogroup --clear-groups env -i "PATH=$PATH" HOME=/srv/data)
  owner=(-o nobody -g nogroup)
else
  srv=$home
  # shellcheck disable=SC2016 # the inner shell expands these
  place=(bash -c 'cd "$1" && shift && exec "$@"' place "$home")
  as_account=(env)
  owner=()
  needs="Java 17 or later, Maven and OpenSSL on Linux, or $machine_lacks"
  ! has_java || needs=
fi
