package clustertest

import (
	"context"
	"net"
	"net/http"
	"path/filepath"
)

// apiURL is the base URL of the API on a replica's local socket. Its host name is not used.
const apiURL = "http://api"

// API returns the administrator's client and base URL for the generated Connect clients. Each request
// goes to the leader, or to a running standby if there is none. A request that may have been
// delivered is never sent again.
func (c *Cluster) API() (*http.Client, string) {
	return &http.Client{Transport: replicaSelector{c}}, apiURL
}

// API is like [Cluster.API], but sends every request to this replica.
func (p *Process) API() (*http.Client, string) {
	return &http.Client{Transport: p.socket}, apiURL
}

type replicaSelector struct{ cluster *Cluster }

func (s replicaSelector) RoundTrip(r *http.Request) (*http.Response, error) {
	if replica := s.cluster.preferredReplica(); replica != nil {
		return replica.socket.RoundTrip(r)
	}
	if r.Body != nil {
		r.Body.Close()
	}
	return nil, errNoReplica
}

// newSocketTransport returns a transport to the local socket in a replica's data directory. It
// repeats a POST only if none of it was written.
func newSocketTransport(data string) *http.Transport {
	return &http.Transport{
		MaxIdleConnsPerHost: 32,
		DisableCompression:  true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(data, "api.sock"))
		},
	}
}
