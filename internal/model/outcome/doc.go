// Package outcome defines the request outcomes that clients report about instances, and the rules
// for capping and merging them. Relays and the server share these rules, so a report has the same
// effect whether or not it passes through a relay.
package outcome
