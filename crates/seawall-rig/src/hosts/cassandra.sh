#!/usr/bin/env bash
# Runs one Apache Cassandra 5.0 node in the foreground, with its log on standard error.
# Usage: cassandra.sh JARS DIR ADDRESS CQL_PORT GOSSIP_PORT SEED_ADDRESS TOKEN [YAML]
#
# Nodes with a TOKEN can start together. A node with an empty one joins a running ring and streams its share.
set -euo pipefail
jars=$1 dir=$2 address=$3 cql_port=$4 gossip_port=$5 seed=$6 token=$7 yaml=${8:-}
mkdir -p "$dir/triggers"

cat > "$dir/cassandra.yaml" <<YAML
cluster_name: test
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
endpoint_snitch: SimpleSnitch
commitlog_sync: batch
auto_snapshot: false
listen_address: $address
rpc_address: $address
native_transport_port: $cql_port
storage_port: $gossip_port
num_tokens: 1
${token:+initial_token: $token}
${token:+auto_bootstrap: false}
seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters: [{seeds: "$seed:$gossip_port"}]
$yaml
YAML

cat > "$dir/logback.xml" <<'XML'
<configuration>
  <appender name="out" class="ch.qos.logback.core.ConsoleAppender"><encoder><pattern>%d %p %m%n</pattern></encoder></appender>
  <root level="INFO"><appender-ref ref="out"/></root>
</configuration>
XML

# Cassandra 5.0 supports no Java after 17, which need not be the machine's default.
java=java
for candidate in /usr/lib/jvm/*-17-*/bin/java; do
    if [[ -x $candidate ]]; then java=$candidate; fi
done

opens=()
for package in java.base/{java.io,java.nio,java.lang,java.lang.reflect,java.util,java.util.concurrent,java.util.concurrent.atomic} \
    java.base/{sun.nio.ch,jdk.internal.misc,jdk.internal.ref} java.rmi/sun.rmi.{registry,server}; do
    opens+=("--add-opens=$package=ALL-UNNAMED")
done
agents=("$jars"/jamm-*.jar)

# One collector thread and no optimising compiler let four nodes share two cores.
exec "$java" -Xmx768m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData "${opens[@]}" -javaagent:"${agents[0]}" \
    -Dcassandra-foreground=yes -Dcassandra.config="file://$dir/cassandra.yaml" -Dcassandra.storagedir="$dir" \
    -Dcassandra.triggers_dir="$dir/triggers" -Dlogback.configurationFile="$dir/logback.xml" \
    -Dcassandra.ring_delay_ms=10000 -Dcassandra.skip_wait_for_gossip_to_settle=0 -Dcassandra.superuser_setup_delay_ms=0 \
    -cp "$jars/*" org.apache.cassandra.service.CassandraDaemon >&2
