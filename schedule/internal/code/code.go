// Package code has the values of registry.FindingCode. A released code never changes its meaning.
package code
