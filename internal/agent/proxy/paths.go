package proxy

import (
	"net"
	"net/http"
	"net/http/httputil"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// This file enforces the callers of a service's paths, in front of its instance. Only the requests of a caller that
// some path excludes are read. Any other connection is passed on as it is.

// decodedPaths is a [view.Attributes.CallerPaths] with its table.
type decodedPaths struct {
	encoded string
	table   *rules.PathTable
}

// callerPaths returns the service's current paths. Those of a deleted service remain while its instance drains.
func (in *inbound) callerPaths() *rules.PathTable {
	last := in.paths.Load()
	e, known := in.p.describe(in.service)
	if last == nil || known && e.CallerPaths != last.encoded {
		last = &decodedPaths{e.CallerPaths, rules.NewPathTable(in.service, rules.DecodePaths(e.CallerPaths))}
		in.paths.Store(last)
	}
	return last.table
}

// isLimited reports whether a client may make only some requests.
func (in *inbound) isLimited(client authz.Caller) bool {
	return !isPlatform(client) && !in.callerPaths().AllowsEverywhere(client)
}

// isPlatform reports whether a client is a part of Fairlead to which no policy applies here. Gateways apply it to their
// own clients.
func isPlatform(client authz.Caller) bool {
	switch identity.Role(client.Role) {
	case identity.Gateway, identity.Prober, identity.Control, identity.Operator:
		return true
	}
	return false
}

// serveLimited passes the requests that a caller may make to backend, until either connection is closed.
func (in *inbound) serveLimited(client, backend net.Conn, caller authz.Caller) {
	serveRequests(client, backend, 0, func(forward *httputil.ReverseProxy) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			refusal := in.refusalOf(r, caller)
			if refusal == nil {
				_ = http.NewResponseController(w).EnableFullDuplex() // HTTP/2 always is
				w.Header()["Content-Type"] = nil                     // or the server would guess one
				forward.ServeHTTP(w, r)
				return
			}
			in.p.metrics.refused.WithLabelValues(in.service, refusal.Reason).Inc()
			w.Header().Set("Connection", "close") // the caller's next connection may have a more specific certificate
			gateway.WriteError(w, r, refusal.Status, refusal.Reason, refusal.Explain())
		}
	})
}

func (in *inbound) refusalOf(r *http.Request, caller authz.Caller) *rules.Decision {
	if hidesRequests(r) {
		return &rules.Decision{Status: http.StatusForbidden, Reason: rules.ReasonDenied}
	}
	_, refusal := in.callerPaths().Check(rules.NewRequest(r, ""), caller)
	return refusal
}

// hidesRequests reports whether r has no path, or could turn its connection into one for further requests, as an
// upgrade to h2c does.
func hidesRequests(r *http.Request) bool {
	upgrade := strings.Join(r.Header["Upgrade"], ",")
	if upgrade != "" && !strings.EqualFold(upgrade, "websocket") {
		return true
	}
	return r.Method == http.MethodConnect || !strings.HasPrefix(r.URL.Path, "/")
}
