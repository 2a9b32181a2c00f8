package crossregion

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

// peerConn is a connection to the peer listener. It is safe for concurrent use.
type peerConn struct {
	conn *tls.Conn

	mu       sync.Mutex
	verified *snapshot // the state for which region and expires are valid
	region   string    // empty if the connection is not from a peer
	expires  time.Time
}

type peerConnKey struct{}

// ConnContext is the peer listener's hook for [http.Server]. c must use [Regions.ServerTLS].
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, peerConnKey{}, &peerConn{conn: c.(*tls.Conn)})
}

// identify returns the connection's region according to s, or "" if it has none.
func (c *peerConn) identify(s *snapshot) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.verified != s {
		chain := c.conn.ConnectionState().PeerCertificates
		c.region, _ = s.trust.identify(chain)
		c.verified, c.expires = s, chain[0].NotAfter
	}
	if time.Now().After(c.expires) {
		return ""
	}
	return c.region
}

// Guest is a request from a peer region.
type Guest struct {
	Region, Service string
	Client          Client
}

// Allows reports whether the exports still allow a guest, which made the request req.
func (r *Regions) Allows(req *http.Request, guest *Guest) bool {
	s := r.state.Load()
	return slices.Contains(s.Exports[guest.Service].To, req.Context().Value(peerConnKey{}).(*peerConn).identify(s))
}

// Handler returns the peer listener's handler. It answers checks, and calls serve for the requests that
// an export allows. serve returns its own reason if it did not execute the request.
func (r *Regions) Handler(serve func(http.ResponseWriter, *http.Request, *Guest) Refusal) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		s := r.state.Load()
		guest := takeGuest(req.Header, req.Context().Value(peerConnKey{}).(*peerConn).identify(s))
		export := s.Exports[guest.Service]
		switch {
		case guest.Region == "":
			w.Header().Set("Connection", "close") // a new connection may have a renewed certificate
			refuse(w, RefusedUnknownPeer)
		case r.draining.Err() != nil:
			w.Header().Set("Connection", "close")
			refuse(w, RefusedRestarting)
		case guest.Service == "":
			w.WriteHeader(http.StatusNoContent)
		case !slices.Contains(export.To, guest.Region):
			r.metrics.recordGuest(&Guest{Region: guest.Region}, RefusedNotExported) // the name is arbitrary
			refuse(w, RefusedNotExported)
		default:
			var reason Refusal
			defer func() { r.metrics.recordGuest(guest, reason) }() // serve panics to abort a response
			inFlight := s.inFlight[guest.Service]
			defer inFlight.Add(-1)
			if n := inFlight.Add(1); export.MaxRequests > 0 && n > int64(export.MaxRequests) {
				reason = RefusedOverLimit
				refuse(w, reason)
				return
			}
			reason = serve(w, req, guest)
		}
	})
}

func refuse(w http.ResponseWriter, reason Refusal) {
	reason.Mark(w.Header())
	w.WriteHeader(http.StatusServiceUnavailable)
}
