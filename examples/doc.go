// Package examples contains runnable programs, one in each folder. Its tests check the manual and the API.
package examples
