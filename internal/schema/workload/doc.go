// Package workload defines what a service, pool or job runs, and the commands that make a host run it. The control plane
// and hosts share it, so it knows nothing of revisions, plans or placement.
package workload
