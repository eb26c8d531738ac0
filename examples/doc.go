// Package examples contains runnable programs, one in each folder.
package examples
