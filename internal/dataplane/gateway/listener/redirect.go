package listener

import (
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/headers"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// interceptPlainHTTP answers ACME challenges and sends redirects on the public HTTP listener.
func (s *Set) interceptPlainHTTP(next http.Handler, httpsPort int) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if listenerOf(r).kind == HTTP {
			if headers.AmbiguousFraming(r) {
				w.Header().Set("Connection", "close")
			}
			if s.cfg.Certificates.ServeChallenge(w, r) || s.redirect(w, r, httpsPort) {
				return
			}
			w.Header().Del("Connection") // next may send informational responses first
		}
		next.ServeHTTP(w, r)
	})
}

// redirect responds with r's HTTPS URL and returns true, unless r should be served as it is.
func (s *Set) redirect(w http.ResponseWriter, r *http.Request, port int) bool {
	if !s.cfg.Redirect {
		return false
	}
	if r.Header.Get("X-Forwarded-Proto") == "https" && s.trusted.contain(r.RemoteAddr) {
		return false // the proxy terminated TLS, so a redirect would loop
	}
	host, target := (&url.URL{Host: r.Host}).Hostname(), r.URL.RequestURI()
	if !strings.HasPrefix(target, "/") || !s.cfg.Certificates.Covers(host) {
		return false
	}
	if naming.IsInternalHost(strings.TrimSuffix(strings.ToLower(host), ".")) {
		return false // clients inside the cluster use these names, and may not trust the certificate
	}
	authority := strings.TrimSuffix(net.JoinHostPort(host, strconv.Itoa(port)), ":443")
	http.Redirect(w, r, "https://"+authority+target, http.StatusPermanentRedirect)
	return true
}
