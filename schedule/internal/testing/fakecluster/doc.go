// Package fakecluster runs real engines, agents and API servers on the fake clock, for the tests of these packages.
//
// [Run] gives a test three machines. Their Runners, images, disks and links to the store are fakes that a test can
// break. RunPools adds pools, keepers of copies and a repository. A unit file tells its fake what to do in the
// section [X-Model], see model.go.
package fakecluster
