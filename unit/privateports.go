package unit

import (
	"slices"

	"github.com/strakeproject/strake/unit/internal/podman"
)

// databasePorts are the TCP ports of common databases, caches and queues. A new entry would change stored units
// with PrivatePorts=yes, so it needs a new cluster level.
var databasePorts = []uint16{
	1433,       // SQL Server
	1521,       // Oracle
	2181,       // ZooKeeper
	2379, 2380, // etcd
	3050,        // Firebird
	3306, 33060, // MySQL, MariaDB
	4150, 4151, // NSQ
	4222,             // NATS
	4369,             // Erlang's port mapper, for RabbitMQ and CouchDB
	5432, 5433, 6432, // PostgreSQL, PgBouncer
	5671, 5672, 15672, 25672, // RabbitMQ
	5984,       // CouchDB
	6333, 6334, // Qdrant
	6379, 6380, 16379, 26379, // Redis, Valkey
	6650,       // Pulsar
	7474, 7687, // Neo4j
	7700,       // Meilisearch
	8086,       // InfluxDB
	8108,       // Typesense
	8529,       // ArangoDB
	9042,       // Cassandra, ScyllaDB
	9092,       // Kafka
	9200, 9300, // Elasticsearch, OpenSearch
	memcachedPort,
	11300,               // Beanstalkd
	19530,               // Milvus
	26257,               // CockroachDB
	27017, 27018, 27019, // MongoDB
	28015, // RethinkDB
	61616, // ActiveMQ
}

// memcachedPort is the only one that also counts for UDP.
const memcachedPort = 11211

func isDatabasePort(number uint16) bool { return slices.Contains(databasePorts, number) }

// hasDatabaseNumber looks at both numbers of a port. A range of UDP carries calls or games, and never counts.
func hasDatabaseNumber(p ContainerPort, isInRange bool) bool {
	numbers := []uint16{p.Port.Number, p.Published.Port()}
	if p.Port.UDP {
		return !isInRange && slices.Contains(numbers, memcachedPort)
	}
	return slices.ContainsFunc(numbers, isDatabasePort)
}

// privatePorts reads PrivatePorts=. It needs the routes of the unit.
func (r *optionReader) privatePorts(o *Options) {
	if len(r.newValues("PrivatePorts")) == 0 || r.disabled("PrivatePorts") {
		return
	}
	b := r.bundle()
	all := r.containerPorts(b)
	var served []Port // of the container; a route makes each a site or a database
	var needed []Port // of the machine; their routes cannot have a private target
	for _, route := range o.Routes {
		switch {
		case route.Addr.Is6() || !r.canBePrivate():
			needed = append(needed, Port{Number: route.Target})
		case route.Host != "" || isDatabasePort(route.Port):
			served = append(served, targetIn(all, route))
		}
	}
	var stated []ContainerPort // published at an address that the file names
	for _, text := range publishedTexts(b) {
		text = r.expand(text)
		ports := parsePublished(text)
		if podman.ParsePublish(text).Address != "" || r.usesHostNetwork() { // Podman publishes nothing on that network
			stated = append(stated, ports...)
			continue
		}
		for _, p := range ports {
			isSensitive := hasDatabaseNumber(p, len(ports) > 1) || slices.Contains(served, p.Port)
			if isSensitive && !slices.Contains(needed, p.OnMachine()) {
				o.PrivatePorts = append(o.PrivatePorts, p)
			}
		}
	}
	if o.AllowFrom != nil { // the file names the clients of Expose=
		return
	}
	for i, route := range o.Routes {
		isTarget := func(p ContainerPort) bool { return p.OnMachine() == Port{Number: route.Target} }
		isOpened := slices.ContainsFunc(stated, func(p ContainerPort) bool { return isTarget(p) && p.Published.Addr().IsUnspecified() })
		if route.Host != "" || route.Addr.IsValid() || isOpened {
			continue
		}
		isDatabase := isDatabasePort(route.Port) || isDatabasePort(route.Target) || isDatabasePort(targetIn(all, route).Number)
		o.Routes[i].Inner = isDatabase || slices.ContainsFunc(o.PrivatePorts, isTarget)
	}
}

// targetIn returns the port of the container at which a route ends.
func targetIn(all []ContainerPort, route Route) Port {
	target := Port{Number: route.Target}
	for _, p := range all {
		if p.Published.IsValid() && p.OnMachine() == target {
			return p.Port
		}
	}
	return target
}
