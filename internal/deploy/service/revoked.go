package service

import "fmt"

// ExpireRevokedHosts expires the leases of revoked hosts, which cannot reconnect. Call it while
// building the World, after Hosts and Expired are filled.
func (w *World) ExpireRevokedHosts() {
	for name := range w.Revoked {
		w.Expired[name] = true
		if h, seen := w.Hosts[name]; seen {
			h.Connected = false // its stream may not be closed yet
			w.Hosts[name] = h
		}
	}
}

// RevokedHostAdvice returns the message for a host that is revoked but not retired.
func RevokedHostAdvice(host string) string {
	return fmt.Sprintf(
		"host %s is revoked. Stop its processes, then run `fairlead hosts retire %[1]s`.", host)
}
