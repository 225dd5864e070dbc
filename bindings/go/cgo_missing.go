//go:build !cgo

package dqlitepy

// The compiler checks types first, so it prints this text ahead of the errors that follow from it.
type _ ["dqlitepy needs cgo: set CGO_ENABLED=1, and install a C compiler"]int
