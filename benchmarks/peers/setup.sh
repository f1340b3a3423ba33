#!/bin/bash
# Install etcd from Debian, without starting it, and build its load program into the folder $1.
# With "zookeeper" as $2, do the same for ZooKeeper.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1/zkload"
missing=()
if ! command -v etcd >/dev/null || ! command -v go >/dev/null || [ ! -d /usr/share/gocode/src/go.etcd.io/etcd/clientv3 ]; then
  missing+=(golang-go golang-etcd-server-dev etcd-server)
fi
if [ "${2:-}" = zookeeper ] && { ! command -v javac >/dev/null || [ ! -e /usr/share/java/zookeeper.jar ]; }; then
  missing+=(libzookeeper-java libslf4j-java libsnappy-java default-jdk-headless)
fi
if [ ${#missing[@]} != 0 ]; then
  guard=/usr/sbin/policy-rc.d # what it installs is not to be started
  if [ ! -e $guard ]; then
    printf '#!/bin/sh\nexit 101\n' >$guard
    chmod +x $guard
    trap 'rm $guard' EXIT
  fi
  apt-get update
  DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "${missing[@]}"
fi
GO111MODULE=off GOFLAGS='' GOPATH="$1/gopath:/usr/share/gocode" GOCACHE="${GOCACHE:-$1/gocache}" \
  go build -o "$1/etcdload" "$here"/etcdload/*.go
touch "$1/etcdload"
if [ "${2:-}" = zookeeper ]; then
  javac -cp /usr/share/java/zookeeper.jar:/usr/share/java/zookeeper-jute.jar -d "$1/zkload" "$here/zkload/ZkLoad.java"
fi
