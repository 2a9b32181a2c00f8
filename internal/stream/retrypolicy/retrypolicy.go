// Package retrypolicy decides when a failed request is sent again. Gateways, node proxies and the Go resolver apply
// it, and Envoy's configuration takes its numbers from it. The package reads no clock and starts no goroutines.
package retrypolicy

import "time"

const (
	// Attempts limits the attempts at one request that an instance may have processed, unless a rule has its own limit.
	Attempts = 3
	// ExitDelay is the time from a dying instance's first dropped request to its exit. It may accept connections meanwhile.
	ExitDelay = 250 * time.Millisecond
	// ReplacementWait limits the wait that [AwaitReplacement] asks for.
	ReplacementWait = 5 * time.Second
	// ReplacementPause replaces that wait in a client that cannot end it when the replacement is ready.
	ReplacementPause = 3 * time.Second
)

// IsIdempotent reports whether requests with an HTTP method are safe to execute twice (RFC 9110, 9.2.2).
func IsIdempotent(method string) bool {
	switch method {
	case "GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE":
		return true
	}
	return false
}

// Step is what becomes of a request that instances have dropped.
type Step int

const (
	// Retry sends it again at once.
	Retry Step = iota
	// AwaitReplacement decides again when there may be another instance. After [WaitLimit], the request is retried anyway.
	AwaitReplacement
	// GiveUp fails it.
	GiveUp
)

// EnoughSpare is the number of other instances from which a dropped request is always retried.
const EnoughSpare = 2

// AfterDrop keeps a request that crashes instances away from a service's last one. drops is the number of instances that
// received it and closed the connection without answering, and spare the number of usable others.
//
// After one drop, the request is probably not the cause, so it only waits until one instance would be left whatever happens.
func AfterDrop(drops, spare int) Step {
	switch {
	case drops == 0 || spare >= EnoughSpare:
		return Retry
	case drops > 1:
		return GiveUp
	case spare == 0: // there is nothing to protect
		return Retry
	}
	return AwaitReplacement
}

// WaitLimit returns how long a request may await a replacement, given the time until its deadline.
func WaitLimit(remaining time.Duration) time.Duration { return min(ReplacementWait, remaining/2) }
