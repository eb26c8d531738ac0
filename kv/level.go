package kv

// MaxLevel is the highest cluster level that this version supports. A cluster uses the commands,
// records and unit options of a level only when all its machines support the level. The store opens the data of
// each level. Units need level 7 or higher, except beside fleet 1.0, whose machines count as level 0.
//
//	level  version  what it adds
//	0      0.1.0
//	1      0.2.0    log entries, data directories and backups name their level; witnesses
//	2      0.2.0    leases
//	3      0.2.0    nothing in the store
//	4      0.2.0    the key space of the v3 API
//	5      0.3.0    a member may store a part of a log entry
//	6      0.4.0    members compare their hashes; the timing; all unit options and records up to this version
//	7      0.5.0    the options and records behind the safe defaults, such as backups of each volume; large v3 values apart
//	8      0.6.0    nothing in the store; default copies of volumes, and mounts in place of links to the pool
const MaxLevel = 8

// V3Level is the cluster level from which a cluster has the key space of the etcd v3 API.
const V3Level = 4
