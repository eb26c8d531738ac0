// Package migrate copies the keys of one store into another, for example from an old etcd
// cluster to a new one.
//
//	report, err := migrate.Copy(ctx, from, to, migrate.Config{})
//
// Both stores can be of any kind; for clusters use kv/client. Copy writes all keys of the source
// into the target, with their remaining time to live. It skips keys that are already equal in the
// target, so you can repeat it after an interruption or after further changes. It deletes nothing.
//
// To move a cluster, copy while the source is in use, stop all programs that write to it, and copy
// again.
//
// During the copy no other program may write the same keys to the target. The clocks of this
// machine and of the source must agree, because Copy computes the time to live from the
// expiration.
//
// For each of Config.Keys, Copy reads the whole tree in one request. So the copy of each tree is
// consistent. The trees of both stores must fit into memory.
//
// # Limits
//
// Copy cannot preserve what the v2 API does not transfer:
//
//   - Indexes, history and passwords are not copied.
//   - Hidden keys are copied only if Config.Keys names them.
//   - Bytes that are not UTF-8 become U+FFFD. The Report counts the values with this character.
//   - Names that CreateInOrder has chosen stay the same, but new names in the target may sort
//     before them.
package migrate
