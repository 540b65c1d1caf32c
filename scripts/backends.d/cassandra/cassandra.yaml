cluster_name: ${mark}
num_tokens: 16
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
endpoint_snitch: SimpleSnitch
data_file_directories: ["${data}/data"]
commitlog_directory: "${data}/commitlog"
saved_caches_directory: "${data}/saved_caches"
hints_directory: "${data}/hints"
cdc_raw_directory: "${data}/cdc_raw"
# With the default, periodic, a kill loses acknowledged writes, and durable patterns refuse a single node.
commitlog_sync: batch
seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters:
      - seeds: "${seed}"
listen_address: ${ip}
rpc_address: ${ip}
native_transport_port: 9042
# The default, 7000, is the first port of the Redis Cluster.
storage_port: 7500
auto_snapshot: false
memtable_heap_space: 128MiB
memtable_offheap_space: 128MiB
# More than the defaults of 5 s and 2 s: beside a compiler on every core a healthy node is that slow at times.
read_request_timeout: 10s
write_request_timeout: 10s
# By default, a lightweight transaction gives up after a second in which others were faster.
cas_contention_timeout: 10s
