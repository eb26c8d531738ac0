// Package level names the cluster levels that several capabilities ask for. kv.MaxLevel lists all levels.
package level

// SafeDefaults is the first level at which all machines know the options and records of version 0.5.0.
const SafeDefaults = 7
