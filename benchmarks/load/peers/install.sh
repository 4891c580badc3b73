#!/usr/bin/env bash
# install.sh DIR: installs NATS, ZooKeeper and dragonboat into DIR. It needs Go, Java and Maven.
set -euo pipefail
mkdir -p "$1"/{bin,zk}
dir=$(cd "$1" && pwd)
cd "$(dirname "$0")/.."

dependency() {
    echo "<dependency><groupId>$1</groupId><artifactId>$2</artifactId><version>$3</version></dependency>"
}

GOBIN=$dir/bin go install github.com/nats-io/nats-server/v2@v2.15.3
cat > "$dir/zk/pom.xml" << END
<project>
  <modelVersion>4.0.0</modelVersion><groupId>peers</groupId><artifactId>peers</artifactId><version>1</version>
  <dependencies>
    $(dependency org.apache.zookeeper zookeeper 3.9.6)
    $(dependency io.dropwizard.metrics metrics-core 4.1.12.1)
    $(dependency org.xerial.snappy snappy-java 1.1.10.5)
    $(dependency org.slf4j slf4j-simple 2.0.13)
  </dependencies>
</project>
END
mvn --quiet --batch-mode --file "$dir/zk/pom.xml" dependency:copy-dependencies -DoutputDirectory=lib

# dragonboat is a library. Only this copy of the load program's module depends on it.
cp go.mod go.sum "$dir"
go get -modfile="$dir/go.mod" github.com/lni/dragonboat/v4@v4.0.0-20221229082114-168790480b9e
