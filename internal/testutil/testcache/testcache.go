// Package testcache keeps a package's test results out of the go command's cache.
//
// The cache knows the test binary and the files that it opens, but not the files that its child processes read.
// A test that runs go build would therefore keep its result after the program under test had changed.
package testcache

import "flag"

// Disable prevents the results of this run from being cached. Call it in TestMain, before m.Run.
func Disable() {
	flag.Parse()
	// The go command caches a result only if the test binary has logged its inputs to this file.
	if err := flag.Set("test.testlogfile", ""); err != nil {
		panic(err)
	}
}
