// Package auth implements the users and roles of the etcd v2 API.
//
//	a, err := auth.Open(ctx, auth.Config{Store: store})
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer a.Close()
//	alice := auth.Credentials{Given: true, Name: "alice", Password: "wonder"}
//	err = a.CheckKey(ctx, alice, auth.Access{Key: "/app/config", Write: true})
//
// Call [Authority.CheckKey] or [Authority.CheckAdmin] before each request. The other methods
// manage users and roles. Everything is allowed until [Authority.Enable] is called.
//
// The store also contains the users, roles and password hashes, in one hidden key. Clients must
// not access this key: refuse each request for which [Reserved] returns true. An Authority watches
// the key, so changes through another Authority take effect within moments.
//
// # Passwords
//
// The store contains bcrypt hashes with cost 10, as in etcd. One check takes about 50 ms of
// processor time. An Authority therefore remembers the last correct password of each hash, as an
// HMAC with a random key. So it runs bcrypt only for the first request of a user, and for wrong
// passwords.
//
// The number of running and waiting checks is limited. Beyond the limit a request fails with
// [ErrBusy]. The check of an unknown user takes as long as the check of a known user, so the response
// time does not reveal which users exist. bcrypt uses only the first 72 bytes of a password.
package auth
