// Package hosttest provides a conformance suite for the controller's interface to hosts ([Run]), and
// an in-memory implementation for tests ([Sim]).
package hosttest
