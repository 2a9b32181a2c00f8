package proxy

import (
	"cmp"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"time"

	health "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fairlead-platform/fairlead/internal/prober/netprobe"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// This file limits probers to health checks. A prober must reach every instance, whatever its caller policy, so
// otherwise its key would open every service.

const (
	// probeIdleTimeout closes the connections of a prober that has vanished. Each probe has a connection of its own.
	probeIdleTimeout = time.Minute
	// maxProbeBytes is how much of a message a probe sends or reads.
	maxProbeBytes = 4 << 10
)

// serveProbes passes the health checks on a prober's connection to backend, until either is closed. It allows GET
// without a body, of whose response the prober gets only what it evaluates, and gRPC's Health/Check.
func serveProbes(prober, backend net.Conn) {
	serveRequests(prober, backend, probeIdleTimeout, func(forward *httputil.ReverseProxy) http.HandlerFunc {
		forward.ModifyResponse = keepOnlyStatus
		forward.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { prober.Close() } // a status would pass for the instance's
		return func(w http.ResponseWriter, r *http.Request) {
			isGet := r.Method == http.MethodGet && r.ContentLength == 0 && r.Header.Get("Upgrade") == ""
			if !isGet && (r.Method != http.MethodPost || r.ProtoMajor != 2 || r.RequestURI != health.Health_Check_FullMethodName) {
				http.Error(w, "a prober may send only health checks", http.StatusForbidden)
				return
			}
			for _, name := range rules.MethodOverrides {
				r.Header.Del(name)
			}
			r.Body = http.MaxBytesReader(w, r.Body, maxProbeBytes)
			forward.ServeHTTP(finalResponseWriter{w}, r)
		}
	})
}

// keepOnlyStatus reduces the response to an HTTP probe, or to a supposed gRPC probe of a server without gRPC.
func keepOnlyStatus(r *http.Response) error {
	if r.Request.Method == http.MethodPost && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		return nil
	}
	_, err := io.Copy(io.Discard, io.LimitReader(r.Body, maxProbeBytes)) // a body that hangs fails the probe
	err = cmp.Or(err, r.Body.Close())
	r.Header = http.Header{"Location": r.Header["Location"], netprobe.InstanceHeader: r.Header[netprobe.InstanceHeader]}
	r.Body, r.ContentLength, r.Trailer = http.NoBody, 0, nil
	return err
}

// finalResponseWriter drops interim responses, such as 103 Early Hints.
type finalResponseWriter struct{ http.ResponseWriter }

func (w finalResponseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w finalResponseWriter) WriteHeader(status int) {
	if status >= http.StatusOK {
		w.ResponseWriter.WriteHeader(status)
	}
}
