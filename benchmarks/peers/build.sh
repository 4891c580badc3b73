#!/usr/bin/env bash
# build.sh DIR [--install]: builds the load program as DIR/bin/peers. It needs Go.
# --install first installs NATS, dragonboat and ZooKeeper into DIR. That also needs Java and Maven.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1"/{bin,src,zk}
dir=$(cd "$1" && pwd)
cd "$dir/src"
rm -f ./*.go
cp "$here"/*.go .
[ -f go.mod ] || go mod init peers

dependency() {
    echo "<dependency><groupId>$1</groupId><artifactId>$2</artifactId><version>$3</version></dependency>"
}

if [ "${2:-}" = --install ]; then
    GOBIN=$dir/bin go install github.com/nats-io/nats-server/v2@v2.15.3
    go get github.com/lni/dragonboat/v4@v4.0.0-20221229082114-168790480b9e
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
fi

tags=$(grep --only-matching --max-count=1 dragonboat go.mod || true)
CGO_ENABLED=0 go build -mod=mod -tags "$tags" -o "$dir/bin/peers" .
