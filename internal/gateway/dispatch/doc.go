// Package dispatch queues a gateway's requests and assigns them to instances. Hosts supply credits,
// each of which allows one concurrent request to an instance.
//
// [Queue] is a state machine with no clock, goroutines, locks or I/O. Its methods return commands
// that the caller executes in order. The scripts in testdata specify its behavior.
package dispatch
